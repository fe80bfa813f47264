//! Finds the owner of a TCP socket on macOS, which has no lookup by address.
//!
//! The offsets are those of XNU's `xinpcb_n`, `xsocket_n` and `socket_fdinfo`, which libc lacks.

use std::ffi::{c_int, c_void};
use std::net::{IpAddr, SocketAddr};
use std::ptr::null_mut;

/// The size of `xinpgen`, which starts the socket table.
const HEADER_BYTES: usize = 24;
const XSO_SOCKET: u32 = 0x01;
const XSO_INPCB: u32 = 0x10;
const SS_NOFDREF: u16 = 1;
const INP_IPV4: u8 = 1;
const PROC_UID_ONLY: u32 = 4;
const PROC_PIDFDSOCKETINFO: c_int = 3;
const SOCKINFO_TCP: u32 = 2;

/// The offsets of a socket's IP version flags, and of its local and foreign ports and addresses.
struct Layout {
    flags: usize,
    ports: [usize; 2],
    addresses: [usize; 2],
}

const XINPCB_N: Layout = Layout { flags: 44, ports: [18, 16], addresses: [64, 48] };
const SOCKET_FDINFO: Layout = Layout { flags: 288, ports: [268, 264], addresses: [312, 296] };

impl Layout {
    fn ends(&self, record: &[u8]) -> Option<[SocketAddr; 2]> {
        let end = |side: usize| {
            let (at, port) = (self.addresses[side], field(record, self.ports[side])?);
            let ip = match record.get(self.flags)? & INP_IPV4 {
                0 => IpAddr::from(field::<16>(record, at)?),
                _ => IpAddr::from(field::<4>(record, at + 12)?),
            };
            Some(SocketAddr::new(ip, u16::from_be_bytes(port)))
        };
        Some([end(0)?, end(1)?])
    }
}

/// The owner of the open socket that is connected from `from` to `to`.
pub(super) fn search_owner(from: SocketAddr, to: SocketAddr) -> Option<u32> {
    // Since macOS 27, the table has other processes' sockets only if the caller is root.
    let listed = socket_table().and_then(|table| listed_owner(&table, [from, to]));
    let own = rustix::process::geteuid().as_raw();
    listed.or_else(|| has_open(own, [from, to]).then_some(own))
}

fn socket_table() -> Option<Vec<u8>> {
    let (name, mut length) = (c"net.inet.tcp.pcblist_n".as_ptr(), 0);
    // SAFETY: without a buffer, the call only writes the length.
    unsafe { libc::sysctlbyname(name, null_mut(), &mut length, null_mut(), 0) };
    // Sockets can be opened between the calls.
    length *= 2;
    let mut table = vec![0_u8; length];
    // SAFETY: the buffer has that length.
    let result =
        unsafe { libc::sysctlbyname(name, table.as_mut_ptr().cast(), &mut length, null_mut(), 0) };
    table.truncate(length);
    (result == 0).then_some(table)
}

/// Each socket has several records, which start with their length and kind. `xsocket_n` directly
/// follows `xinpcb_n`, and is all zeros if the socket is gone.
fn listed_owner(table: &[u8], ends: [SocketAddr; 2]) -> Option<u32> {
    let (mut rest, mut follows_match) = (table.get(HEADER_BYTES..)?, false);
    loop {
        let (length, kind) = (word(rest, 0).filter(|it| *it > 0)? as usize, word(rest, 4)?);
        let record = rest.get(..length)?;
        if follows_match && kind == XSO_SOCKET {
            let state = u16::from_ne_bytes(field(record, 26)?);
            if field(record, 8)? != [0; 8] && state & SS_NOFDREF == 0 {
                return word(record, 64);
            }
        }
        follows_match = kind == XSO_INPCB && XINPCB_N.ends(record) == Some(ends);
        rest = rest.get(length.next_multiple_of(8)..)?;
    }
}

/// Whether a process of the user `uid` has the socket open. libproc reports no owner of a socket.
fn has_open(uid: u32, ends: [SocketAddr; 2]) -> bool {
    // SAFETY: `list` passes a buffer with its size.
    let pids =
        list(|buffer, size| unsafe { libc::proc_listpids(PROC_UID_ONLY, uid, buffer, size) });
    pids.into_iter().any(|pid| {
        // SAFETY: `list` passes a buffer with its size.
        let files = list(|buffer, size| unsafe {
            libc::proc_pidinfo(pid, libc::PROC_PIDLISTFDS, 0, buffer, size)
        });
        let mut sockets = files.chunks_exact(2).filter(|it| it[1] == libc::PROX_FDTYPE_SOCKET);
        sockets.any(|socket| {
            let mut info = [0_u8; 2_048];
            let (buffer, size) = (info.as_mut_ptr().cast(), info.len() as c_int);
            // SAFETY: the buffer has that size. It stays zeroed if the call fails.
            unsafe { libc::proc_pidfdinfo(pid, socket[0], PROC_PIDFDSOCKETINFO, buffer, size) };
            word(&info, 256) == Some(SOCKINFO_TCP) && SOCKET_FDINFO.ends(&info) == Some(ends)
        })
    })
}

/// Calls a libproc function for the size of a list of integers, and then for the list.
fn list(call: impl Fn(*mut c_void, c_int) -> c_int) -> Vec<c_int> {
    let count = |bytes: c_int| bytes.max(0) as usize / size_of::<c_int>();
    let mut items = vec![0; count(call(null_mut(), 0))];
    let bytes = call(items.as_mut_ptr().cast(), size_of_val(&items[..]) as c_int);
    items.truncate(count(bytes));
    items
}

fn word(record: &[u8], at: usize) -> Option<u32> {
    field(record, at).map(u32::from_ne_bytes)
}

fn field<const N: usize>(record: &[u8], at: usize) -> Option<[u8; N]> {
    record.get(at..)?.first_chunk().copied()
}

//! Finds the owner of a TCP socket by its two addresses.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::FromRawFd as _;
use std::sync::{LazyLock, Mutex, PoisonError};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The size of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
/// The interface index of `lo`. It also matches sockets that are bound to no interface.
const LOOPBACK: u32 = 1;
/// The TCP states ESTABLISHED, FIN_WAIT1 and FIN_WAIT2.
const CONNECTED: [u8; 3] = [1, 4, 5];

/// What the kernel reports about a socket.
struct Entry {
    state: u8,
    uid: u32,
    has_inode: bool,
}

impl Entry {
    /// A closed socket has no inode and may claim to be root's. If no socket has both addresses, a
    /// lookup returns any that listens on the port. Neither names the client's user.
    fn owner(self) -> Option<u32> {
        let is_open = self.has_inode && CONNECTED.contains(&self.state);
        (is_open && Some(self.uid) != *UNMAPPED).then_some(self.uid)
    }
}

/// The id that stands for every user outside this process's user namespace, if there are any.
static UNMAPPED: LazyLock<Option<u32>> = LazyLock::new(|| {
    let map = fs::read_to_string("/proc/self/uid_map").ok()?;
    let overflow = fs::read_to_string("/proc/sys/kernel/overflowuid").unwrap_or_default();
    (!map.contains(&u32::MAX.to_string())).then(|| overflow.trim().parse().unwrap_or(65_534))
});

/// A sock_diag(7) socket. A query is one lookup in a hash table, and never waits, because the
/// kernel replies during the write.
#[derive(Debug)]
pub(in crate::platform) struct SocketDiag(Mutex<File>);

impl SocketDiag {
    /// `None` if the kernel lacks sock_diag for TCP, and so cannot find the socket at `listening`.
    pub(in crate::platform) fn open(listening: SocketAddr) -> Option<Self> {
        let kind = libc::SOCK_DGRAM | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
        // SAFETY: `socket` takes and returns plain integers.
        let socket = unsafe { libc::socket(libc::AF_NETLINK, kind, libc::NETLINK_SOCK_DIAG) };
        // SAFETY: the descriptor is open, and has no other owner.
        let diag = (socket >= 0).then(|| Self(Mutex::new(unsafe { File::from_raw_fd(socket) })))?;
        diag.query(listening, SocketAddr::new(listening.ip(), 0)).ok()?.map(|_| diag)
    }

    /// The owner of the open socket that is connected from `from` to `to`.
    pub(in crate::platform) fn owner(
        &self,
        from: SocketAddr,
        to: SocketAddr,
    ) -> io::Result<Option<u32>> {
        Ok(self.query(from, to)?.and_then(Entry::owner))
    }

    fn query(&self, from: SocketAddr, to: SocketAddr) -> io::Result<Option<Entry>> {
        let family = if from.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
        let [source, destination] = [from, to].map(|address| {
            let mut padded = octets(address.ip());
            padded.resize(16, 0);
            padded
        });
        let request = [
            &REQUEST_BYTES.to_ne_bytes()[..],
            &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
            &(libc::NLM_F_REQUEST as u16).to_ne_bytes(),
            &[0; 8], // No sequence number or sender.
            &[family as u8, libc::IPPROTO_TCP as u8, 0, 0],
            &[0xff; 4], // Any state.
            &from.port().to_be_bytes(),
            &to.port().to_be_bytes(),
            &source,
            &destination,
            &LOOPBACK.to_ne_bytes(),
            &[0xff; 8], // Any cookie.
        ];
        // `nlmsghdr` and `inet_diag_msg`. The read discards the attributes that follow.
        let mut reply = [0; 88];
        let mut socket = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        socket.write_all(&request.concat())?;
        let length = socket.read(&mut reply)?;
        let word = |at: usize| u32::from_ne_bytes(std::array::from_fn(|byte| reply[at + byte]));
        let is_found = length == reply.len() && reply[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes();
        Ok(is_found.then(|| Entry { state: reply[17], uid: word(80), has_inode: word(84) != 0 }))
    }
}

/// Like [`SocketDiag::owner`], for systems without sock_diag, such as gVisor. It reads all sockets.
pub(in crate::platform) fn search_owner(from: SocketAddr, to: SocketAddr) -> Option<u32> {
    let mapped = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => SocketAddr::from((ip.to_ipv6_mapped(), address.port())),
        IpAddr::V6(_) => address,
    };
    let tables = [("/proc/net/tcp", [from, to]), ("/proc/net/tcp6", [from, to].map(mapped))];
    // A listing is not atomic, and can miss a socket while others close.
    tables.repeat(2).into_iter().find_map(|(table, ends)| {
        let (listing, ends) = (fs::read_to_string(table).ok()?, ends.map(hexadecimal).join(" "));
        parse(listing.split_once(&format!(": {ends} "))?.1)?.owner()
    })
}

/// Parses the columns of `/proc/net/tcp` that follow the addresses.
fn parse(rest: &str) -> Option<Entry> {
    let columns: Vec<&str> = rest.split_whitespace().take(7).collect();
    let [state, _, _, _, uid, _, inode] = columns[..] else { return None };
    let state = u8::from_str_radix(state, 16).ok()?;
    Some(Entry { state, uid: uid.parse().ok()?, has_inode: inode != "0" })
}

/// An address as `/proc/net/tcp` shows it.
fn hexadecimal(address: SocketAddr) -> String {
    let ip = octets(address.ip());
    let words = ip.as_chunks().0.iter().map(|word| format!("{:08X}", u32::from_ne_bytes(*word)));
    format!("{}:{:04X}", String::from_iter(words), address.port())
}

fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().into(),
        IpAddr::V6(ip) => ip.octets().into(),
    }
}

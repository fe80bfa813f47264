//! Finds a user by name, and the user at the other end of a loopback TCP connection.

use std::ffi::{CString, c_char};
use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;

use tokio::net::TcpStream;
use tokio::sync::Mutex;

#[cfg(target_os = "linux")]
use super::linux::sockets::{SocketDiag, search_owner};
#[cfg(target_os = "macos")]
use super::macos::search_owner;

/// Space for the strings of one password database entry. glibc suggests 1 KiB.
const ENTRY_BYTES_MAX: usize = 64 << 10;

/// The id of the user with this name, from the C library's password database.
pub fn id_of(name: &str) -> Option<u32> {
    let name = CString::new(name).ok()?;
    let mut entry = MaybeUninit::<libc::passwd>::uninit();
    let mut strings: Vec<c_char> = vec![0; ENTRY_BYTES_MAX];
    let (mut found, length) = (std::ptr::null_mut(), strings.len());
    // SAFETY: all pointers are valid, and the length is that of `strings`. Afterwards, `found` is
    // null or points to `entry`, which the call has initialized.
    unsafe {
        let (entry, strings) = (entry.as_mut_ptr(), strings.as_mut_ptr());
        libc::getpwnam_r(name.as_ptr(), entry, strings, length, &mut found);
        found.as_ref().map(|entry| entry.pw_uid)
    }
}

/// Asks the kernel which user owns the client's socket of a connection.
#[derive(Debug, Default)]
pub struct PeerUsers {
    #[cfg(target_os = "linux")]
    diag: Option<SocketDiag>,
    /// Held during a search of all sockets, so that a burst of connections needs only one thread.
    searching: Mutex<()>,
}

impl PeerUsers {
    /// `listening` is an address at which this process listens. It serves to test the kernel.
    #[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
    pub fn new(listening: SocketAddr) -> Self {
        Self {
            #[cfg(target_os = "linux")]
            diag: SocketDiag::open(listening),
            searching: Mutex::default(),
        }
    }

    /// The id of the user that opened the accepted connection `stream`. Fails if the client has
    /// closed its socket, or if the kernel does not show its owner to this process.
    pub async fn of(&self, stream: &TcpStream) -> io::Result<u32> {
        let unmapped = |it: SocketAddr| SocketAddr::new(it.ip().to_canonical(), it.port());
        let (client, server) = (unmapped(stream.peer_addr()?), unmapped(stream.local_addr()?));
        let owner = self.owner(client, server).await?;
        // After a reset, the received bytes can still be read, while another user's connection may
        // have taken over both addresses. This call then fails.
        stream.peer_addr()?;
        owner.ok_or_else(|| io::Error::other("the system does not show the owner of its socket"))
    }

    async fn owner(&self, from: SocketAddr, to: SocketAddr) -> io::Result<Option<u32>> {
        #[cfg(target_os = "linux")]
        if let Some(diag) = &self.diag {
            return diag.owner(from, to);
        }
        let _alone = self.searching.lock().await;
        Ok(tokio::task::spawn_blocking(move || search_owner(from, to)).await?)
    }
}

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
fn search_owner(_: SocketAddr, _: SocketAddr) -> Option<u32> {
    None
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;

    /// The results of the direct lookup and of the search.
    async fn owners(listener: &TcpListener, accepted: &TcpStream) -> [Option<u32>; 2] {
        let direct = PeerUsers::new(listener.local_addr().expect("it is bound"));
        [direct.of(accepted).await.ok(), PeerUsers::default().of(accepted).await.ok()]
    }

    async fn connect(listener: &TcpListener, host: &str) -> (TcpStream, TcpStream) {
        let port = listener.local_addr().expect("it is bound").port();
        let client = TcpStream::connect((host, port)).await.expect("it connects");
        (client, listener.accept().await.expect("a connection").0)
    }

    #[tokio::test]
    async fn owner_is_known_until_the_client_closes_its_socket() {
        let own = Some(rustix::process::geteuid().as_raw());
        let (plain, mapped) = ("127.0.0.1", "::ffff:127.0.0.1");
        for (bound, host) in [(plain, plain), (plain, mapped), (mapped, plain), ("::1", "::1")] {
            let listener = match TcpListener::bind((bound, 0)).await {
                Err(_) if bound == "::1" => continue, // Many containers have no IPv6 address.
                listener => listener.expect("a free port"),
            };
            let (mut client, accepted) = connect(&listener, host).await;
            assert_eq!(owners(&listener, &accepted).await, [own; 2], "{host} to {bound}");
            client.shutdown().await.expect("it is open");
            assert_eq!(owners(&listener, &accepted).await, [own; 2], "half closed, {host}");
            // Linux reports root as the owner of what remains of this socket.
            drop(client);
            // Another test's child process can hold the socket for a moment.
            let unknown = async { while owners(&listener, &accepted).await != [None; 2] {} };
            timeout(Duration::from_secs(10), unknown).await.expect("a closed socket has no owner");
        }
    }

    #[tokio::test]
    async fn listener_on_the_port_of_a_reset_client_is_not_its_owner() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let (client, mut accepted) = connect(&listener, "127.0.0.1").await;
        let [from, to] = [client.local_addr(), client.peer_addr()].map(|it| it.expect("connected"));
        client.set_zero_linger().expect("it is open");
        drop(client);
        accepted.read_u8().await.expect_err("the connection was reset");
        let _successor = TcpListener::bind(from).await.expect("the port is free again");
        for users in [PeerUsers::new(to), PeerUsers::default()] {
            assert_eq!(users.owner(from, to).await.expect("no error"), None);
        }
    }

    #[test]
    fn name_is_resolved_to_its_id() {
        assert_eq!(["root", "no such user", "a\0b"].map(id_of), [Some(0), None, None]);
    }
}

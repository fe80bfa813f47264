//! Tests of TLS handshakes over an in-memory pipe, and of key files.

use std::sync::Arc;

use dtask_client::credentials::keys::ClusterKeys;
use dtask_client::credentials::node::Credentials;
use dtask_client::credentials::tls::{ClientTls, NODE};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use super::{PublicCertConfig, ServerTls};

fn keys(texts: &[&str]) -> ClusterKeys {
    ClusterKeys::parse(&texts.concat()).expect("they were made here")
}

/// Whether the server recognizes the client as a node. `None` if the handshake fails.
async fn handshake(node: ClusterKeys, authority: &str, shown: Option<ClusterKeys>) -> Option<bool> {
    let papers = |keys| Credentials::from_keys(keys).expect("the key is good");
    let locks = ServerTls::new(papers(node), PublicCertConfig::default()).expect("the key is good");
    let shown = shown.map(|keys| papers(keys).certificate as _);
    let config = ClientTls::new(authority, shown).expect("the authority is one").config;
    let (near, far) = tokio::io::duplex(1 << 16);
    let name = ServerName::try_from(NODE).expect("it is a name");
    let call = TlsConnector::from(Arc::clone(&config)).connect(name, near);
    let (heard, said) = tokio::join!(locks.accept(far), call);
    said.ok()?;
    heard.ok().map(|(_, shows_key)| shows_key)
}

#[tokio::test]
async fn nodes_trust_each_other_during_key_rotation() {
    let [old, new] = [(); 2].map(|()| ClusterKeys::generate_pem().expect("there is randomness"));
    let authority = |texts: &[&str]| keys(texts).ca_certificates().expect("the keys are good");
    let (old_first, new_first) = ([&*old, &*new], [&*new, &*old]);
    for (node, caller) in
        [(&[&*old][..], &old_first[..]), (&old_first, &new_first), (&new_first, &[&*new])]
    {
        for (node, caller) in [(node, caller), (caller, node)] {
            let shown = keys(caller);
            let met = handshake(keys(node), &authority(caller), Some(shown)).await;
            assert_eq!(met, Some(true));
        }
    }
    // A client with only an access token trusts the node, and is not a node itself.
    assert_eq!(handshake(keys(&[&old]), &authority(&[&old]), None).await, Some(false));
    // The handshake with a node of another cluster fails.
    assert_eq!(handshake(keys(&[&old]), &authority(&[&new]), None).await, None);
    let foreign = keys(&[&new]);
    assert_eq!(handshake(keys(&[&old]), &authority(&[&old]), Some(foreign)).await, None);
}

#[test]
fn key_file_that_others_can_read_is_refused() {
    use std::os::unix::fs::PermissionsExt as _;

    let folder = tempfile::tempdir().expect("a temporary directory");
    let path = folder.path().join("cluster.key");
    dtask_client::credentials::keys::create_file(&path).expect("it is made");
    ClusterKeys::read(&path).expect("it is a key");
    assert!(
        dtask_client::credentials::keys::create_file(&path).is_err(),
        "one that is there is left alone"
    );
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).expect("it is ours");
    let why = ClusterKeys::read(&path).expect_err("others can read it");
    assert!(why.contains("chmod 600"), "{why}");
}

#[test]
fn only_a_key_file_that_root_owns_may_be_readable_by_its_group() {
    use dtask_client::credentials::keys::is_private;

    assert!(is_private(0, 0o440) && is_private(0, 0o640) && is_private(1000, 0o600));
    assert!(!is_private(1000, 0o440));
    assert!(!is_private(0, 0o444) && !is_private(0, 0o660));
}

#[test]
fn derived_certificates_are_verified_at_a_fixed_time() {
    let key = ClusterKeys::generate_pem().expect("there is randomness");
    let authority = keys(&[&key]).ca_certificates().expect("the key is good");
    let clock = dtask_client::credentials::trust::clock(&authority).expect("the authority is one");
    assert_eq!(clock.current_time().map(|now| now.as_secs()), Some(2_000_000_000));
}

/// P11.5: however many ClientHellos are waiting, other tasks run between two handshakes.
#[tokio::test]
async fn handshakes_yield_to_other_tasks() {
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    let key = ClusterKeys::generate_pem().expect("there is randomness");
    let papers = Credentials::from_keys(keys(&[&key])).expect("the key is good");
    let config =
        ClientTls::new(&papers.ca_certificates, None).expect("the authority is one").config;
    let locks =
        Arc::new(ServerTls::new(papers, PublicCertConfig::default()).expect("the key is good"));
    let (name, mut words) = (ServerName::try_from(NODE).expect("it is a name"), Vec::new());
    let caller = tokio_rustls::rustls::ClientConnection::new(config, name);
    caller.expect("it begins").write_tls(&mut words).expect("it is memory");
    let mut waiting = Vec::new();
    for _ in 0..20 {
        let ((mut near, far), locks) = (tokio::io::duplex(1 << 16), locks.clone());
        near.write_all(&words).await.expect("it is memory");
        tokio::spawn(async move { locks.accept(far).await.is_ok() });
        waiting.push(near);
    }
    while !waiting.is_empty() {
        let before = waiting.len();
        tokio::task::yield_now().await;
        waiting.retain_mut(|near| near.read_u8().now_or_never().is_none());
        assert!(before - waiting.len() <= 2, "{} answers in a row", before - waiting.len());
    }
}

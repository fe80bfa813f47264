//! Clients with their own credentials and namespaces, and one client on several executors.

use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};

use dtask_client::ClientConfig;
use dtask_client::credentials::keys;
use dtask_client::credentials::node::CredentialSource;
use dtask_core::client::ResendPolicy;
use dtask_proto::v1;
use dtask_server::serve::{ServeConfig, node};
use tokio::runtime::Builder;

use super::{HALVE, NEW_YEAR, halve, start};
use crate::testing::TempNode;
use crate::{Client, Error, Worker};

/// Creates an access token, and returns the path of its access file.
async fn access_file(
    node: &TempNode,
    admin: &Client,
    role: v1::AccessRole,
) -> Result<PathBuf, Error> {
    let name = role.as_str_name().to_lowercase().replace('_', "-");
    let path = node.folder.join(&name);
    let request = v1::CreateTokenRequest { name, role: role.into(), ..Default::default() };
    let created = admin
        .call(ResendPolicy::Once, async |mut to| to.access.create_token(request.clone()).await);
    let (token, servers) = (created.await?.secret, admin.cluster.servers());
    let ca = admin.cluster.config().ca_certificates().expect("the cluster key");
    let text = format!("servers = {servers:?}\ntoken = {token:?}\nauthority = {ca:?}\n");
    std::fs::write(&path, text).map_err(Error::setup)?;
    Ok(path)
}

#[tokio::test]
async fn clients_in_one_process_have_their_own_tokens_and_namespaces() -> Result<(), Error> {
    let mut secured = TempNode::new();
    let (config, key) = (secured.config().map_err(Error::setup)?, secured.folder.join("key"));
    keys::create_file(&key).map_err(Error::setup)?;
    let proof = CredentialSource::Key(key);
    let admin = ClientConfig::default().with_credentials_from(&proof).map_err(Error::setup)?;
    let running =
        node::start(ServeConfig { credentials: Some(proof), ..config }).map_err(Error::setup)?;
    let servers = [secured.running.insert(running).grpc.to_string()];
    let admin = Client::with_config(&servers, admin)?;
    let submit = access_file(&secured, &admin, v1::AccessRole::Submit).await?;
    let read = access_file(&secured, &admin, v1::AccessRole::Read).await?;
    let work = access_file(&secured, &admin, v1::AccessRole::Worker).await?;

    let client = |file, namespace| Client::builder().access_file(file).namespace(namespace).build();
    let (shop, mail, reader) =
        (client(&submit, "shop")?, client(&submit, "mail")?, client(&read, "mail")?);
    let task = shop.submit(HALVE.with(8).id("a")).await?;
    assert!(mail.submit(HALVE.with(6).id("a")).await?.created());
    assert_eq!(reader.get("a").await?.payload::<u32>()?, 6);
    assert_eq!(shop.get("a").await?.payload::<u32>()?, 8);
    assert_eq!(reader.cancel("a").await.expect_err("a read token").reason(), "FORBIDDEN");
    let anonymous = Client::new(servers)?.get("a").await.expect_err("no token");
    assert!(anonymous.to_string().contains("requires authentication"), "{anonymous}");
    assert!(!format!("{shop:?}").contains("Bearer"), "the token is not printed");

    let worker = Worker::new().handle(HALVE, halve).access_file(work).namespace("shop");
    let mut result = None;
    worker.run_until(async { result = Some(task.result().await) }).await?;
    assert_eq!(result.transpose()?, Some(4));
    assert!(!mail.get("a").await?.status.is_finished(), "the worker serves one namespace");
    Ok(())
}

/// Runs a future without any tokio runtime.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let (waker, mut future) = (Waker::from(Arc::new(Unpark(thread::current()))), pin!(future));
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}

#[test]
fn client_works_on_any_executor_while_its_first_runtime_is_idle() -> Result<(), Error> {
    let idle = Builder::new_current_thread().enable_all().build().map_err(Error::setup)?;
    let (kit, _ran) = idle.block_on(start(NEW_YEAR))?;
    let without_drivers = Builder::new_current_thread().build().map_err(Error::setup)?;
    let (connected, fresh) = (kit.client(), Client::new([kit.address()])?);
    assert!(block_on(fresh.submit(HALVE.with(2).id("a")))?.created());
    assert!(block_on(connected.submit(HALVE.with(2).id("b")))?.created());
    assert!(!without_drivers.block_on(connected.submit(HALVE.with(2).id("a")))?.created());
    Ok(())
}

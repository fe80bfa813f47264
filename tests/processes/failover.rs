//! What followers conclude from refused connections (P3.10). The simulator checks the timing.

use std::time::Duration;

use anyhow::{Result, ensure};
use dtask_tests::cluster::Cluster;

const SUSPECTED: &str = "the leader refuses connections";
/// Longer than a connection takes to count as healthy, and than the probes after its loss.
const SETTLE: Duration = Duration::from_secs(2);

#[test]
fn followers_notice_that_the_leaders_process_has_died() -> Result<()> {
    dtask_tests::exclusive::run_alone();
    let mut cluster = Cluster::new(3)?;
    cluster.start_all()?;
    cluster.converged()?;
    std::thread::sleep(SETTLE);
    let killed = cluster.leader()?;
    cluster.kill(killed)?;
    cluster.leader()?;
    for id in cluster.ids().filter(|id| *id != killed) {
        ensure!(cluster.log_of(id).contains(SUSPECTED), "{}", cluster.logs());
    }
    Ok(())
}

#[cfg(feature = "slow")]
mod slow {
    use dtask_tests::process::free_port;
    use dtask_tests::proxy::Proxy;

    use super::*;

    #[test]
    fn leader_that_still_sends_is_not_suspected_although_its_proxy_refuses() -> Result<()> {
        dtask_tests::exclusive::run_alone();
        let (runtime, mut cluster) = (tokio::runtime::Runtime::new()?, Cluster::new(3)?);
        let mut proxies = Vec::new();
        for to in cluster.ids() {
            let proxy = Proxy::new(runtime.handle(), free_port()?, cluster.address(to))?;
            for from in cluster.ids().filter(|from| *from != to) {
                cluster.options(from).peers.insert(to, proxy.address().to_owned());
            }
            cluster.options(to).advertise = Some(proxy.address().to_owned());
            proxies.push(proxy);
        }
        cluster.start_all()?;
        cluster.converged()?;
        std::thread::sleep(SETTLE);
        let leader = cluster.leader()?;
        drop(proxies.remove(leader - 1));
        std::thread::sleep(SETTLE);
        let follower = cluster.log_of(leader % 3 + 1);
        ensure!(follower.contains("lost connection to peer"), "{follower}");
        ensure!(!follower.contains(SUSPECTED), "{follower}");
        Ok(())
    }
}

//! Whole nodes whose state directories came back from a backup.

use std::fs;

use cygnet_base::events::{Event, Severity};

use super::*;

impl Cluster {
    fn log(&self, id: u64) -> std::path::PathBuf {
        self.dirs[Self::at(id)].path().join(FILE_NAME)
    }

    /// Stops a node, and copies its log.
    async fn backup(&mut self, id: u64) -> Vec<u8> {
        self.stop(id).await;
        let bytes = fs::read(self.log(id)).unwrap();
        self.start(id);
        self.settled().await;
        bytes
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_logs_are_reported_as_contradicting_until_a_recovery() {
    let mut cluster = Cluster::new(3, Some(3));
    cluster.settled().await;
    cluster.handle(1).put_config(config("first")).await.unwrap();
    wait("the members in the log", || cluster.handle(1).status().members[0].standing.is_some()).await;
    let backups = [cluster.backup(2).await, cluster.backup(3).await];
    cluster.handle(1).put_config(config("second")).await.unwrap();
    cluster.stop_all().await;
    for (id, backup) in [2, 3].into_iter().zip(backups) {
        fs::write(cluster.log(id), backup).unwrap();
        cluster.start(id);
    }
    cluster.settled().await;
    cluster.handle(2).put_config(config("third")).await.unwrap();
    cluster.start(1);
    wait("everybody to know", || cluster.up().all(|(node, _)| !node.status().contradictions.is_empty()))
        .await;
    for id in 1..=3 {
        let told = |event: &Event| {
            let names = ["lb1", "lb2", "contradict"].iter().all(|name| event.what.contains(name));
            names && event.severity == Severity::Alert && event.why.contains("cygnet cluster recover")
        };
        let events = &cluster.handle(id).shared.settings.events;
        wait("an alert on every node", || events.after(0).iter().any(told)).await;
    }
    assert!(cluster.handle(1).status().stopped.is_some_and(|why| why.contains("contradict")));
    for refused in
        [cluster.handle(1).put_config(config("lost")).await.err(), cluster.handle(1).agreed().await.err()]
    {
        let text = refused.expect("it can neither change nor confirm anything").to_string();
        assert!(text.contains("cygnet cluster recover"), "{text}");
    }
    wait("the others count without it", || cluster.handle(2).status().reachable == 2).await;
    assert_eq!((cluster.seen(1).config(), cluster.seen(2).config()), ("second".into(), "third".into()));

    // Today's change is to be kept; all nodes are up.
    assert!(!cluster.handle(1).recovery_outlook().quorum);
    cluster.handle(1).recover().await.unwrap();
    wait("all follow", || [1, 2].into_iter().all(|id| cluster.seen(id).config() == "second")).await;
    wait("no contradiction", || cluster.up().all(|(node, _)| node.status().contradictions.is_empty())).await;
    let kept = fs::read_to_string(cluster.dirs[1].path().join("discarded.toml")).unwrap();
    assert_eq!(kept, "third", "what was given up");
    wait("three voters", || {
        cluster.up().all(|(node, _)| node.status().members.iter().all(|member| member.voter))
    })
    .await;
    cluster.handle(2).put_config(config("fourth")).await.unwrap();
    cluster.stop_all().await;
}

//! Parses each cluster file once. A change passes a dozen steps that need the model, and 10,000 sites take a third of a
//! second and 30 MB each time.

use std::sync::{Arc, Weak};

use cygnet_config::model::{ClusterConfig, NodeConfig};
use cygnet_config::{Problem, obstacles, parse_cluster};
use parking_lot::Mutex;

/// Identifies a text.
pub(crate) type Digest = [u8; 32];

static MODELS: Mutex<Models> = Mutex::new(Models { in_use: Vec::new(), latest: None });

struct Models {
    in_use: Vec<(Digest, Weak<ClusterConfig>)>,
    /// Keeps the model of a change between its requests, when nothing else does.
    latest: Option<Arc<ClusterConfig>>,
}

pub(crate) fn digest(text: &str) -> Digest {
    openssl::sha::sha256(text.as_bytes())
}

/// The model of a text that runs, or was parsed last.
pub(crate) fn known(digest: &Digest) -> Option<Arc<ClusterConfig>> {
    MODELS.lock().in_use.iter().filter(|(known, _)| known == digest).find_map(|(_, model)| model.upgrade())
}

/// [`parse_cluster`], unless its result is known.
pub(crate) fn cluster(text: &str, file: &str) -> Result<Arc<ClusterConfig>, Vec<Problem>> {
    let digest = digest(text);
    if let Some(model) = known(&digest) {
        return Ok(model);
    }
    let model = Arc::new(parse_cluster(text, file)?);
    // The configuration of a new node must not displace the model of its first change.
    if text.is_empty() {
        return Ok(model);
    }
    let mut models = MODELS.lock();
    models.in_use.retain(|(_, model)| model.strong_count() > 0);
    models.in_use.push((digest, Arc::downgrade(&model)));
    let former = models.latest.replace(Arc::clone(&model));
    // Freeing a model takes a while, so the lock goes first.
    drop((models, former));
    Ok(model)
}

/// Like [`cluster`], for a text that is only compared. It does not displace the model of a change in progress.
pub(crate) fn peek(text: &str) -> Option<Arc<ClusterConfig>> {
    known(&digest(text)).or_else(|| parse_cluster(text, "").ok().map(Arc::new))
}

/// Like [`cluster`], and checks that this node can run it.
pub(crate) fn cluster_for(
    node: &NodeConfig,
    text: &str,
    file: &str,
) -> Result<Arc<ClusterConfig>, Vec<Problem>> {
    let model = cluster(text, file)?;
    let problems = obstacles(node, &model, text, file);
    if problems.is_empty() { Ok(model) } else { Err(problems) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_model_is_shared_while_it_is_in_use_and_freed_afterwards() {
        let text =
            |port: u16| format!("[[site]]\nnames = [\"parsed.test\"]\nservers = [\"10.0.0.1:{port}\"]\n");
        let first = cluster(&text(1), "a").unwrap();
        assert_ne!(cluster(&text(2), "a").unwrap(), first);
        assert!(Arc::ptr_eq(&cluster(&text(1), "b").unwrap(), &first));
        drop(first);
        assert!(known(&digest(&text(1))).is_none());
    }
}

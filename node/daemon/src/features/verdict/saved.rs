//! The part of the verdict that outlasts a restart: the regulars, and the tests that have passed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::Verdicts;
use crate::base::task;
use crate::shared::state_files::StateFiles;

const FILE: &str = "baselines.json";
/// The tests of a start have ended by then.
const FIRST_SAVE_AFTER: Duration = Duration::from_secs(10);
/// A stop saves the file too, and an older one is almost as good.
const SAVE_INTERVAL: Duration = Duration::from_secs(600);

/// By the names of the services.
pub(super) type Saved = BTreeMap<String, SavedService>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SavedService {
    /// The hashes of their addresses, the latest last.
    pub(super) regulars: Vec<u64>,
    /// A hash of the test's host and path, if that test has ever passed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) passed_test: Option<u64>,
}

/// A list of these was stored by 0.4.0. Their other fields have URLs and addresses of clients.
#[derive(Deserialize)]
struct ReleasedEntry {
    service: String,
    baseline: ReleasedBaseline,
}

#[derive(Deserialize)]
struct ReleasedBaseline {
    /// The hashes of served clients, the latest first.
    #[serde(default)]
    keys: Vec<u64>,
}

/// Reads the file. One that was written by 0.4.0 is rewritten at once, so that its URLs leave the disk.
pub(super) async fn load(files: Arc<StateFiles>) -> Saved {
    task::spawn_blocking(move || read(&files)).await.unwrap_or_default()
}

/// Writes the file whenever it differs from what was `written` last. Runs until it is dropped.
pub(super) async fn keep_current(verdicts: &Verdicts, mut written: Saved) {
    sleep(FIRST_SAVE_AFTER).await;
    loop {
        let current = verdicts.records.lock().save();
        if let Some(current) = current.filter(|current| *current != written) {
            written = current;
            save(verdicts).await;
        }
        sleep(SAVE_INTERVAL).await;
    }
}

pub(super) async fn save(verdicts: &Verdicts) {
    let Some(saved) = verdicts.records.lock().save() else { return };
    let files = Arc::clone(&verdicts.node.files);
    let _ = task::spawn_blocking(move || {
        if !saved.is_empty() || files.read(FILE).is_ok() {
            write(&files, &saved);
        }
    })
    .await;
}

fn read(files: &StateFiles) -> Saved {
    let Ok(content) = files.read(FILE) else { return Saved::new() };
    if let Ok(saved) = serde_json::from_slice(&content) {
        return saved;
    }
    // A damaged file is replaced too, because it may have URLs.
    let saved = migrate(serde_json::from_slice(&content).unwrap_or_default());
    write(files, &saved);
    saved
}

fn migrate(entries: Vec<ReleasedEntry>) -> Saved {
    let mut saved = Saved::new();
    for ReleasedEntry { service, baseline } in entries {
        let regulars = &mut saved.entry(service).or_default().regulars;
        for key in baseline.keys.into_iter().rev() {
            if !regulars.contains(&key) {
                regulars.push(key);
            }
        }
    }
    saved
}

/// Blocks on the disk.
fn write(files: &StateFiles, saved: &Saved) {
    if let Err(error) = files.write_json(FILE, saved) {
        tracing::warn!("{FILE} cannot be written: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RELEASED: &str =
        include_str!("../../../../../ha/fixtures/released/251f8fd/baselines-with-urls.json");

    /// Returns what is read from a file with this content, and the content afterwards.
    fn open(content: &str) -> (Saved, String) {
        let directory = tempfile::tempdir().unwrap();
        let files = StateFiles::new(directory.path(), BTreeMap::new());
        std::fs::write(files.path(FILE), content).unwrap();
        (read(&files), std::fs::read_to_string(files.path(FILE)).unwrap())
    }

    #[test]
    fn a_released_file_keeps_its_clients_and_loses_its_urls() {
        let (saved, content) = open(RELEASED);
        for collected in ["send-invoices", "s3cret", "127.0.0.11"] {
            assert!(RELEASED.contains(collected) && !content.contains(collected), "{content}");
        }
        assert!(!saved["shop.example"].regulars.is_empty());
        assert_eq!(open(&content), (saved, content.clone()));
    }

    #[test]
    fn a_truncated_file_loses_its_urls_too() {
        assert_eq!(open(&RELEASED[..RELEASED.len() - 9]), (Saved::new(), "{}".to_owned()));
    }
}

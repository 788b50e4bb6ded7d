//! Finds the directories of `downloads` that a rule with `files` serves to clients directly.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::Path;

use cygnet_config::finding::{Cause, Finding};
use cygnet_config::model::{ClusterConfig, Listed, Policy, Service};
use cygnet_config::{Place, policy_line};
use percent_encoding::percent_decode_str;

use super::secrets::{PAIRS_TRIED, RealPaths};
use crate::http::rules::Resources;
use crate::http::rules::lint::served;

/// A directory of `downloads` and one of a rule, of which one contains the other.
pub(super) struct Overlap<'c> {
    pub(super) service: &'c Service,
    position: usize,
    downloads: &'c Path,
    way: Way,
}

enum Way {
    /// `files` contains the downloads, at this relative path.
    Below(String),
    /// The rule's directory under this key is public as a whole, or through links that no path describes.
    Whole(&'static str),
}

pub(super) fn overlaps<'c>(config: &'c ClusterConfig, paths: &RealPaths) -> Vec<Overlap<'c>> {
    let all = config.services.iter().flat_map(Service::downloads);
    let by_real_path: BTreeMap<&Path, &Path> =
        all.map(|directory| (paths.of(directory), directory)).collect();
    let mut found = Vec::new();
    for service in &config.services {
        for (position, rule) in service.rules.iter().enumerate() {
            for (key, written) in rule.directories() {
                let root = paths.of(written);
                let around =
                    root.ancestors().filter_map(|path| Some((*by_real_path.get(path)?, Way::Whole(key))));
                // Paths are sorted by their names, so those below a directory follow it.
                let after = by_real_path.range::<&Path, _>((Bound::Excluded(root), Bound::Unbounded));
                let within = after.map_while(|(real, downloads)| {
                    let below = real.strip_prefix(root).ok()?.to_string_lossy().into_owned();
                    let is_files = rule.files.as_deref() == Some(written);
                    Some((*downloads, if is_files { Way::Below(below) } else { Way::Whole(key) }))
                });
                let pairs = around.chain(within).take(PAIRS_TRIED - found.len());
                found.extend(pairs.map(|(downloads, way)| Overlap { service, position, downloads, way }));
            }
        }
    }
    found
}

impl Overlap<'_> {
    pub(super) fn finding(&self, resources: &mut impl Resources) -> Option<Finding> {
        let directory = self.downloads.display().to_string();
        let mut what = format!("clients can fetch the protected downloads in {directory} directly");
        let mut remedy = "keep the two directories apart".to_owned();
        let key = match &self.way {
            Way::Whole(key) => key,
            Way::Below(relative) => {
                let path = served::path_into(self.service, self.position, relative, resources)?;
                let mut denial = Policy { deny: true, ..Policy::default() };
                denial
                    .when
                    .path
                    .push(Listed::Value(percent_decode_str(&path).decode_utf8_lossy().into_owned()));
                what += &format!(", below {path}");
                remedy += &format!(", or refuse that path with {}", policy_line(&denial));
                "files"
            }
        };
        let place = Place::rule(self.service, self.position).key(key).about(&directory);
        Some(place.finding(Cause::ServedSecret, what, remedy))
    }
}

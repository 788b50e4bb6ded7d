//! Finds the policies that cannot do what they say.

use crate::model::{ClusterConfig, Conditions, Listed, Policy, Service};
use crate::text::problem::{CLUSTER_FILE, Problem};

pub(super) fn without_effect(cluster: &ClusterConfig) -> Vec<Problem> {
    let mut problems = Vec::new();
    for service in cluster.services.iter().filter(|service| service.parent.is_none()) {
        let general = service.policies.iter().filter(|policy| matches_all(policy));
        let body_max = general.filter_map(|policy| policy.max_body).map(|size| size.0).min();
        for (position, policy) in service.policies.iter().enumerate() {
            if policy.unless.iter().any(covers_all_paths) {
                problems.push(Problem::new(
                    CLUSTER_FILE,
                    key(service, position, "unless"),
                    "the path \"/\" is a prefix of all paths, so this policy never applies",
                    "write path_is = \"/\" for the home page alone",
                ));
            }
            if policy.max_body.zip(body_max).is_some_and(|(own, smallest)| own.0 > smallest) {
                problems.push(Problem::new(
                    CLUSTER_FILE,
                    key(service, position, "max_body"),
                    "a policy for all requests has a smaller limit, which applies too",
                    "write the general limit as `http.max_body`, which a policy replaces",
                ));
            }
        }
    }
    problems
}

fn key(service: &Service, position: usize, name: &str) -> String {
    format!("{}[{}].policy[#{}].{name}", service.table(), service.name, position + 1)
}

fn matches_all(policy: &Policy) -> bool {
    let has_no_condition = policy.when == Conditions::default() || covers_all_paths(&policy.when);
    has_no_condition && policy.unless.is_empty() && policy.unless_clients.is_empty()
}

/// Whether the prefix `/` is among the paths, and nothing else is compared.
fn covers_all_paths(conditions: &Conditions) -> bool {
    let others = Conditions { path: Vec::new(), ..conditions.clone() };
    others == Conditions::default() && conditions.path.contains(&Listed::Value("/".to_owned()))
}

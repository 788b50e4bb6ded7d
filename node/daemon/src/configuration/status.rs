//! The status lines of the configuration. Pure.

use cygnet_ha::events::ConditionKind as Kind;

use crate::status::conditions::{Findings, degraded, note};
use crate::status::verdict::node;
use crate::status::{Facts, age};

/// The subject of conditions, as in events.
const CONFIG: &str = "config";

pub(crate) fn reasons(facts: &Facts, found: &mut Findings) {
    if facts.config.committed == 0 {
        found.add(
            Kind::NoConfig,
            CONFIG,
            degraded("no configuration was ever applied".to_owned(), "cygnet config apply FILE"),
        );
    }
    if let Some(waiting) = &facts.config.confirmation {
        // An operator is at work and nothing is broken, so this does not change the verdict.
        let (version, back_to, left) = (waiting.version, waiting.back_to, age(waiting.left_ms));
        let what =
            format!("config v{version} is on trial: v{back_to} comes back in {left} unless it is confirmed");
        let remedy = "cygnet config confirm".to_owned();
        found.add(Kind::ConfigOnTrial, CONFIG, note(what, remedy));
    }
    if let Some(problem) = &facts.config.problem {
        let what = format!("config v{} does not run here: {problem}", facts.config.committed);
        let remedy =
            "it runs as soon as that is repaired here; or correct it with `cygnet config apply FILE`";
        found.add(Kind::ConfigBehind, &node(&facts.node), degraded(what, remedy));
    }
}

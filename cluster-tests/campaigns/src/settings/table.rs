//! The rows of `table.toml`, and how one is applied to the machines of a lab.

use std::fmt;
use std::sync::LazyLock;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use cygnet_lab::command;
use cygnet_lab::pair::BALANCERS;
use serde::Deserialize;

use crate::matrix::word;

static BUILT_IN: LazyLock<Table> =
    LazyLock::new(|| Table::parse(include_str!("table.toml")).expect("a unit test parses the table"));

/// A list of settings.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Table {
    #[serde(rename = "setting")]
    settings: Vec<Setting>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Setting {
    pub name: String,
    pub effect: Effect,
    on: Vec<Target>,
    script: String,
    /// The host on which the script runs, instead of the target's nodes.
    host: Option<String>,
    /// The setting needs what only [`super::Rig`] has, so no seed of `make chaos` draws it.
    #[serde(default)]
    own_lab: bool,
    /// The setting is made before the nodes start.
    #[serde(default)]
    pub since_boot: bool,
    /// The setting changes the election or the addresses itself.
    #[serde(default)]
    pub may_move: bool,
    /// The targets on which Cygnet misses the setting, and the section of the manual that says so.
    missed: Option<Limit>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Limit {
    on: Vec<Target>,
    /// The anchor of a section of docs/reference/known-limits.md.
    manual: String,
}

/// A setting's effect on the clients of its machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Effect {
    Harmless,
    /// Some of them fail.
    Harmful,
    /// They fail unless the balancer repairs or ignores the change.
    Repairable,
}

/// The nodes that get a setting, with the kind of their address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Target {
    Holder,
    Standby,
    Both,
    /// The node that serves a spread address without holding it.
    Spread,
    SpreadBoth,
    RoutedBoth,
}

impl Target {
    pub(crate) fn is_spread(self) -> bool {
        matches!(self, Self::Spread | Self::SpreadBoth | Self::RoutedBoth)
    }

    pub(super) fn includes(self, node: &str, holder: &str) -> bool {
        match self {
            Self::Holder => node == holder,
            Self::Standby | Self::Spread => node != holder,
            Self::Both | Self::SpreadBoth | Self::RoutedBoth => true,
        }
    }
}

/// A setting on one of its targets, written `NAME:TARGET`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Case {
    pub setting: &'static Setting,
    pub target: Target,
}

impl Table {
    pub(crate) fn built_in() -> &'static Self {
        &BUILT_IN
    }

    pub(super) fn parse(text: &str) -> Result<Self> {
        Ok(toml::from_str(text)?)
    }

    pub(crate) fn cases(&'static self) -> impl Iterator<Item = Case> {
        self.settings
            .iter()
            .flat_map(|setting| setting.on.iter().map(move |&target| Case { setting, target }))
    }

    /// The cases that `NAME` or `NAME:TARGET` selects; at least one.
    pub(super) fn select(&'static self, name: &str) -> Result<Vec<Case>> {
        let cases: Vec<_> =
            self.cases().filter(|case| case.setting.name == name || case.to_string() == name).collect();
        ensure!(!cases.is_empty(), "unknown setting {name}; `cygnet-campaigns settings --list` shows all");
        Ok(cases)
    }

    pub(crate) fn case(&'static self, name: &str) -> Result<Case> {
        Ok(self.select(name)?[0])
    }
}

impl Case {
    /// The section of the manual which states that Cygnet misses this case.
    pub(super) fn limit(self) -> Option<&'static str> {
        let limit = self.setting.missed.as_ref()?;
        limit.on.contains(&self.target).then_some(limit.manual.as_str())
    }

    /// Whether a seed of `make chaos` may draw the case.
    pub(crate) fn suits_seeds(self) -> bool {
        self.limit().is_none() && !self.setting.own_lab && !self.setting.since_boot
    }

    /// Makes the setting. `holder` is the node that holds the address beforehand.
    pub(crate) fn apply(self, holder: &str, variables: &Variables) -> Result<()> {
        self.run(holder, variables, &self.setting.script)
    }

    /// Undoes [`Case::apply`], which got the same `holder`.
    pub(crate) fn repair(self, holder: &str, variables: &Variables) -> Result<()> {
        self.run(holder, variables, "repair")
    }

    fn run(self, holder: &str, variables: &Variables, script: &str) -> Result<()> {
        let hosts: Vec<&str> = match &self.setting.host {
            Some(host) => vec![host.as_str()],
            None => BALANCERS.into_iter().filter(|node| self.target.includes(node, holder)).collect(),
        };
        hosts.into_iter().try_for_each(|host| variables.run(host, script)).with_context(|| self.to_string())
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}:{}", self.setting.name, word(&self.target)))
    }
}

/// The differences between labs that scripts must know; see `functions.sh`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Variables {
    pub port: u16,
    pub kernel_port: u16,
    pub uplink: &'static str,
}

impl Variables {
    /// Runs a script on `host`, with these variables and the functions.
    pub(super) fn run(&self, host: &str, script: &str) -> Result<()> {
        let Self { port, kernel_port, uplink } = self;
        let text = format!(
            "export HOST={host} PORT={port} KERNEL_PORT={kernel_port} UPLINK={uplink}\n{}\n{script}\n",
            include_str!("functions.sh")
        );
        command::run_with_input("nsenter", &[&format!("--net=/run/netns/{host}"), "--", "sh", "-e"], &text)
            .map(drop)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_case_has_its_own_name_and_each_limit_is_in_the_manual() {
        let mut names = BTreeSet::new();
        for case in Table::built_in().cases() {
            assert!(names.insert(case.to_string()), "{case}");
            assert!(case.limit().is_none_or(crate::manual::is_known_limit), "{case}");
        }
    }
}

//! The protocol of agents, by which a server reports its own weight and state. It is that of HAProxy's `agent-check`.
//!
//! An agent sends one line of words. Each word changes one setting, and the others keep their values.

use serde::{Deserialize, Serialize};

use crate::plan::Admin;

/// The longest line, with its end.
pub const LINE_BYTES_MAX: usize = 1024;
/// With this percentage, a weight of 1 equals the highest weight.
const PERCENT_MAX: u16 = 25_600;

/// The setting that the words `ready`, `drain` and `maint` change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    Ready,
    Drain,
    Maint,
}

/// All that an agent has reported so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentReport {
    /// The percentage of the configured weight.
    pub percent: u16,
    pub mode: Mode,
    pub is_up: bool,
}

impl Default for AgentReport {
    fn default() -> Self {
        Self { percent: 100, mode: Mode::Ready, is_up: true }
    }
}

impl AgentReport {
    /// Applies the words of a line. Returns the first one that it does not know.
    pub fn apply<'l>(&mut self, line: &'l str) -> Option<&'l str> {
        let words = line.split([' ', '\t', ',']).filter(|word| !word.is_empty());
        let mut unknown = None;
        for word in words.take_while(|word| !word.starts_with('#')) {
            let (word, comment) =
                word.split_once('#').map_or((word, None), |(word, rest)| (word, Some(rest)));
            match word.to_ascii_lowercase().as_str() {
                "ready" => self.mode = Mode::Ready,
                "drain" => self.mode = Mode::Drain,
                "maint" => self.mode = Mode::Maint,
                "up" => self.is_up = true,
                "down" | "fail" | "stopped" => self.is_up = false,
                _ => match percentage(word) {
                    Some(percent) => self.percent = percent,
                    None => unknown = unknown.or(Some(word)),
                },
            }
            if comment.is_some() {
                break;
            }
        }
        unknown
    }

    /// The effect on the server's clients, and the word that has caused it; `None` if the server gets new clients.
    #[must_use]
    pub fn withdrawal(self) -> Option<(Admin, &'static str)> {
        match self.mode {
            // During maintenance, a failure is expected.
            Mode::Maint => Some((Admin::Away, "maint")),
            _ if !self.is_up => Some((Admin::Down, "down")),
            Mode::Drain => Some((Admin::Drain, "drain")),
            Mode::Ready => (self.percent == 0).then_some((Admin::Drain, "0%")),
        }
    }
}

fn percentage(word: &str) -> Option<u16> {
    let digits =
        word.strip_suffix('%').filter(|it| !it.is_empty() && it.bytes().all(|it| it.is_ascii_digit()))?;
    Some(digits.parse().unwrap_or(PERCENT_MAX).min(PERCENT_MAX))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_line_changes_only_what_it_names() {
        let mut report = AgentReport::default();
        for (line, percent, withdrawal) in [
            ("50%", 50, None),
            ("DRAIN", 50, Some((Admin::Drain, "drain"))),
            ("up 75%", 75, Some((Admin::Drain, "drain"))),
            ("maint,ready\t0%", 0, Some((Admin::Drain, "0%"))),
            ("99999999999% stopped # up again at 5", PERCENT_MAX, Some((Admin::Down, "down"))),
            ("ready 100%#up", 100, Some((Admin::Down, "down"))),
            ("", 100, Some((Admin::Down, "down"))),
            ("up maint", 100, Some((Admin::Away, "maint"))),
            ("ready", 100, None),
        ] {
            assert_eq!(report.apply(line), None, "{line}");
            assert_eq!((report.percent, report.withdrawal()), (percent, withdrawal), "{line}");
        }
    }

    #[test]
    fn an_unknown_word_is_named_and_the_others_apply() {
        for word in ["maxconn:30", "-5%", "%", "12.5%", "50"] {
            let mut report = AgentReport::default();
            assert_eq!(report.apply(&format!("{word} drain")), Some(word));
            assert_eq!(report, AgentReport { mode: Mode::Drain, ..AgentReport::default() });
        }
    }

    proptest! {
        #[test]
        fn any_line_leaves_a_valid_percentage(line in "([0-9]{1,7}%|[ ,#]|\\PC){0,12}") {
            let mut report = AgentReport::default();
            report.apply(&line);
            prop_assert!(report.percent <= PERCENT_MAX);
        }
    }
}

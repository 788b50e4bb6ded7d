//! The compiled rules decide each request as the steps do.

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use super::decide::{Action, End, Literal, Step, decide};
use super::predicate::{Field, Pattern, Test};
use crate::draft::edits::Edit;
use crate::{Notes, Position};

const PATHS: [&str; 8] = ["/", "/a", "/A", "/ab", "/a/", "/a/b.png", "/b", "/b.png"];
const HOSTS: [&str; 3] = ["x", "y", "z"];
const CLIENTS: [&str; 3] = ["10.0.0.1/32", "10.1.0.1/32", "192.0.2.1/32"];

/// A request's path, host and client.
type Request = [&'static str; 3];

fn tests() -> Vec<Test> {
    let text = str::to_owned;
    let path = |patterns, ignores_case| Test::new(Field::Path, patterns, ignores_case);
    let hosts = |names: &[&str]| {
        Test::new(Field::Host, names.iter().map(|it| Pattern::Exact((*it).into())).collect(), false)
    };
    let clients =
        |network: &str| Test::new(Field::Client, vec![Pattern::Network(network.parse().unwrap())], false);
    vec![
        path(vec![Pattern::Prefix(text("/a"))], false),
        path(vec![Pattern::Prefix(text("/A"))], true),
        path(vec![Pattern::Prefix(text("/a/"))], false),
        path(vec![Pattern::Below(text("/a"))], false),
        path(vec![Pattern::Exact(text("/a")), Pattern::Exact(text("/b"))], false),
        path(vec![Pattern::Exact(text("/A"))], false),
        path(vec![Pattern::Suffix(text(".png"))], false),
        path(vec![Pattern::Regex(text("b"))], false),
        path(vec![Pattern::Prefix(text("/b"))], false),
        hosts(&["x"]),
        hosts(&["x", "y"]),
        hosts(&["y", "z"]),
        clients("10.0.0.0/8"),
        clients("10.1.0.0/16"),
    ]
}

fn holds(test: &Test, [path, host, client]: Request) -> bool {
    let value = if test.field == Field::Path { path } else { host };
    let value = if test.ignores_case { value.to_ascii_lowercase() } else { value.to_owned() };
    test.patterns.iter().any(|pattern| match pattern {
        Pattern::Exact(text) => value == *text,
        Pattern::Prefix(text) => value.starts_with(text),
        Pattern::Below(text) => value == *text || value.starts_with(&format!("{text}/")),
        Pattern::Suffix(text) => value.ends_with(text),
        Pattern::Regex(text) => value.contains(text),
        Pattern::Network(network) => network.contains(&client.parse::<ipnet::IpNet>().unwrap()),
        Pattern::Present | Pattern::File(_) => unreachable!(),
    })
}

fn run(steps: &[Step], request: Request) -> (End, Vec<Edit>) {
    let (mut at, mut edits) = (0, Vec::<Edit>::new());
    while let Some(step) = steps.get(at) {
        at += 1;
        if step.when.iter().all(|literal| holds(&literal.test, request) != literal.is_negated) {
            at = step.next;
            match &step.action {
                Action::End(end @ End::Forward(_)) => return (end.clone(), edits),
                Action::End(end) => return (end.clone(), Vec::new()),
                Action::RequestHeader(edit) => {
                    edits.retain(|(name, _)| *name != edit.0);
                    edits.push(edit.clone());
                }
                _ => {}
            }
        }
    }
    (End::status(503), Vec::new())
}

proptest! {
    #![proptest_config(Config { cases: 400, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn the_first_matching_rule_does_what_the_steps_do(
        drawn in prop::collection::vec((prop::collection::vec((0..14_usize, any::<bool>()), 0..4), 0..8_usize), 1..9),
    ) {
        let origin = Notes::default().directive(&Position { file: "".into(), line: 1 }, "");
        let tests = tests();
        let step = |at: usize, literals: &[(usize, bool)], kind: &usize| {
            let (action, skipped) = match *kind {
                0 => (Action::Skip, 2),
                1 => (Action::End(End::status(403)), 0),
                2..5 => (Action::RequestHeader((format!("h{}", kind % 2), at.to_string().into())), 0),
                _ => (Action::End(End::Forward(kind % 2)), 0),
            };
            let when = literals.iter().map(|(test, is_negated)| Literal { test: tests[*test].clone(), is_negated: *is_negated });
            Step { when: when.collect(), action, next: at + 1 + skipped, origin }
        };
        let steps: Vec<_> = drawn.iter().enumerate().map(|(at, (literals, kind))| step(at, literals, kind)).collect();
        let rules = decide(&steps).unwrap().rules;
        for rule in &rules {
            let mut keys: Vec<_> = rule.case.required.iter().map(Test::key).collect();
            keys.sort_unstable();
            prop_assert!(keys.windows(2).all(|pair| pair[0] != pair[1]), "{rule:?}");
        }
        for request in PATHS.iter().flat_map(|path| HOSTS.iter().flat_map(move |host| CLIENTS.map(|client| [*path, *host, client]))) {
            let rule = rules.iter().find(|rule| {
                rule.case.required.iter().all(|test| holds(test, request)) && !rule.case.excluded.iter().any(|test| holds(test, request))
            });
            let decided = rule.map(|rule| (rule.end.clone(), rule.effects.request_headers.clone()));
            prop_assert_eq!(decided, Some(run(&steps, request)), "{:?}", request);
        }
    }
}

//! Faults that are planted in the cores, to show that the simulator would find them.

use cygnet_sim::{Campaign, Mutation, Options, Violation, features, run};

/// Each mutation must be found within this many seeds. The rarest shows in about one seed of 200.
const SEARCHED_SEEDS: u64 = 2000;

/// Tries the seed that is noted for a mutation. A change of the cores can outdate it, and then others are searched.
fn find(mutation: Mutation, noted: u64) -> Option<Violation> {
    let options = Options { mutation: Some(mutation), ..Options::default() };
    run(noted, options).violation.or_else(|| {
        let campaign = Campaign { seeds: SEARCHED_SEEDS, options, failures: 1, ..Campaign::default() };
        let (seed, violation) = campaign.run().failed.into_iter().next()?;
        println!("note the seed {seed} for {}", mutation.name());
        Some(violation)
    })
}

fn assert_found(mutations: impl Iterator<Item = (Mutation, u64)>) {
    let mut missed = Vec::new();
    for (mutation, noted) in mutations {
        match find(mutation, noted) {
            Some(Violation(what)) => println!("{}: {what}", mutation.name()),
            None => missed.push(mutation.name()),
        }
    }
    assert!(missed.is_empty(), "not found within {SEARCHED_SEEDS} seeds: {missed:?}");
}

#[test]
fn every_mutation_of_the_log_and_the_elections_is_found() {
    // Random runs are seldom quiet for long enough to detect `KeepRank`; `rows` does.
    assert_found(Mutation::all().filter(|(it, _)| it.of_feature().is_none() && *it != Mutation::KeepRank));
}

/// `CYGNET_FEATURE` selects one feature.
#[test]
fn every_mutation_of_the_features_is_found() {
    let only = std::env::var("CYGNET_FEATURE").ok();
    let chosen = features::ALL.iter().filter(|feature| only.as_ref().is_none_or(|only| only == feature.name));
    assert_found(
        chosen.flat_map(|feature| feature.mutations).map(|(name, seed)| (Mutation::Feature(name), *seed)),
    );
}

#[test]
fn mutations_have_different_names() {
    for (mutation, _) in Mutation::all() {
        assert_eq!(
            Mutation::all().filter(|(other, _)| other.name() == mutation.name()).count(),
            1,
            "{mutation:?}"
        );
    }
}

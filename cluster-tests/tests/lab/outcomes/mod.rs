//! The verdict, the ranking, `drill` and `--auto` follow what clients get (docs/reference/verdict.md).

mod moves;
mod releases;
mod removals;
mod votes;

//! The verdict, the ranking and `--auto` follow what clients get (docs/reference/outcomes.md).

mod moves;
mod releases;
mod removals;

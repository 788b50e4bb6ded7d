//! The readers with damaged files. The body is that of the fuzz target.

#[path = "../../../cluster-tests/fuzz/bodies/import.rs"]
#[allow(unreachable_pub, reason = "shared with the fuzz target, where it is a module of a binary")]
mod body;

use std::path::Path;
use std::sync::LazyLock;

use cygnet_import::Files;
use proptest::prelude::*;
use proptest::sample::{Index, select};

/// The inputs of all cases, as words with the white space that follows each.
static INPUTS: LazyLock<Vec<Vec<String>>> = LazyLock::new(|| {
    let cases = Path::new(env!("CARGO_MANIFEST_DIR")).join("cases");
    let paths = Files::new(&cases).matching("*/*/*", &cases).unwrap_or_default();
    let texts = paths.iter().filter(|path| !path.ends_with("expected.txt")).flat_map(std::fs::read_to_string);
    let words =
        |text: String| text.replace("  ", "").split_inclusive([' ', '\n']).map(str::to_owned).collect();
    texts.filter(|text| !text.is_empty()).map(words).collect()
});

const ODD_WORDS: &[&str] = &[
    "",
    "\n",
    "{ ",
    "} ",
    "; ",
    "\"",
    "'",
    "\\",
    "${",
    "0 ",
    "-1 ",
    "255 ",
    "65536 ",
    "99999999999999999999 ",
    "ü ",
    ":: ",
    "\"\" ",
    "[",
    ":",
    "4294967295d ",
];

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_damaged_file_is_refused_or_gives_valid_files(
        input: Index,
        edits in prop::collection::vec((any::<Index>(), any::<Option<Index>>(), select(ODD_WORDS)), 1..6),
    ) {
        let mut words = input.get(&INPUTS).clone();
        for (at, copied, odd) in edits {
            *at.get_mut(&mut words) = copied.map_or_else(|| odd.to_owned(), |from| from.get(&words).clone());
        }
        body::import(words.concat().as_bytes());
    }
}

//! Operators edit, copy, update and apply files at random, on two nodes and in fresh directories.
//!
//! `CYGNET_SEED` selects another run.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use rand::{RngExt as _, SeedableRng as _};
use rand_xoshiro::Xoshiro256PlusPlus;

use super::{APPLY, HASH, REFUSED, config, pair, running, succeeds};
use crate::node::Node;

const STEPS: usize = 120;
const FILES: [&str; 2] = ["cluster.toml", "users"];

/// The rules and users of a configuration.
type Entries = BTreeSet<String>;

/// A directory with the files.
struct Copy {
    directory: PathBuf,
    node: usize,
    /// The entries that it had when it was last in step; `None` once other files were copied over it.
    base: Option<Entries>,
}

impl Copy {
    fn read(&self) -> [String; 2] {
        FILES.map(|name| fs::read_to_string(self.directory.join(name)).unwrap())
    }

    fn write(&self, contents: &[String; 2]) {
        fs::create_dir_all(&self.directory).unwrap();
        for (name, content) in FILES.iter().zip(contents) {
            fs::write(self.directory.join(name), content).unwrap();
        }
    }

    /// The entries of `running` with this copy's own edits, and no other difference.
    fn expected(&self, running: &[String; 2]) -> Option<Entries> {
        let base = self.base.as_ref()?;
        let own = entries(&self.read());
        Some(&(&entries(running) - &(base - &own)) | &(&own - base))
    }
}

fn entries(contents: &[String; 2]) -> Entries {
    contents
        .iter()
        .flat_map(|text| text.lines())
        .filter(|line| line.contains("entry"))
        .map(str::to_owned)
        .collect()
}

/// The text without its digest and its marker, and the node's copy of the password file.
fn runs(node: &Node) -> [String; 2] {
    let shown = running(node);
    let digest = &shown.split_once("users#").unwrap().1[..32];
    let lines = shown.lines().filter(|line| !line.starts_with("# file: ") && !line.is_empty());
    let text: String = lines.flat_map(|line| [line, "\n"]).collect();
    let folder = fs::read_dir(node.path("state/shared-files")).unwrap().next().unwrap().unwrap().path();
    [text.replace(&format!("#{digest}"), ""), fs::read_to_string(folder.join(digest).join("users")).unwrap()]
}

/// Adds or removes a rule or a user. The first and the last lines stay.
fn edit(copy: &Copy, step: usize, random: &mut Xoshiro256PlusPlus) {
    let mut contents = copy.read();
    let file = random.random_range(0..FILES.len());
    let mut lines: Vec<String> = contents[file].lines().map(str::to_owned).collect();
    let places: Vec<usize> = (0..lines.len()).filter(|at| lines[*at].contains("entry")).collect();
    let at = places[random.random_range(0..places.len())];
    if places.len() > 2 && random.random_bool(0.5) {
        lines.remove(at);
    } else if file == 0 {
        lines.insert(at, format!("{{ path = '/entry{step}', respond = 200 }},"));
    } else {
        lines.insert(at, format!("entry{step}:{HASH}"));
    }
    contents[file] = lines.join("\n") + "\n";
    copy.write(&contents);
}

fn first_files(node: &Node) -> [String; 2] {
    let names = ["a", "b", "c", "d", "e", "f"];
    let rules = names.map(|name| format!("{{ path = '/entry-{name}', respond = 200 }},\n")).concat();
    let text = format!(
        "[[site]]\nnames = ['*']\nlisten = ['{}']\ntls = false\nhttp.basic_auth = \"shared:users\"\n\
         rule = [\n{rules}{{ respond = 404 }},\n]\n",
        node.listen()
    );
    [text, names.map(|name| format!("entry-{name}:{HASH}\n")).concat()]
}

struct World {
    nodes: [Node; 2],
    running: [String; 2],
    /// How often each outcome has occurred.
    seen: BTreeMap<&'static str, usize>,
}

impl World {
    fn apply(&mut self, copy: &mut Copy, overwrite: bool) -> bool {
        let named = copy.read();
        let words = if overwrite { "apply --yes --wait --overwrite" } else { APPLY };
        let ran = config(&self.nodes[copy.node], "anna", words, &copy.directory);
        assert_eq!(copy.read(), named, "an apply changes no file");
        if ran.ok() {
            if let Some(expected) = copy.expected(&self.running).filter(|_| !overwrite) {
                assert_eq!(entries(&named), expected, "it has undone another change");
            }
            copy.base = Some(entries(&named));
            self.running = named;
        } else {
            assert!(ran.code == REFUSED && !overwrite, "{ran:?}");
        }
        for node in &self.nodes {
            assert_eq!(runs(node), self.running, "{ran:?}");
        }
        *self.seen.entry(if ran.ok() { "applied" } else { "refused" }).or_default() += 1;
        ran.ok()
    }

    fn update(&mut self, copy: &mut Copy) {
        let expected = copy.expected(&self.running);
        let ran = config(&self.nodes[copy.node], "anna", "update", &copy.directory);
        copy.base = Some(entries(&self.running));
        if ran.ok() {
            assert!(expected.is_none_or(|expected| expected == entries(&copy.read())), "{:?}", copy.read());
        } else {
            assert!(ran.err.contains("conflicts with"), "{ran:?}");
            assert!(expected.is_none_or(|expected| expected.is_subset(&entries(&copy.read()))));
            // The operator gives the edit up.
            copy.write(&self.running);
        }
        *self.seen.entry(if ran.ok() { "merged" } else { "conflict" }).or_default() += 1;
        assert!(self.apply(copy, false), "a copy that is up to date is refused");
    }
}

#[test]
fn after_each_apply_both_nodes_run_the_named_bytes_or_nothing_has_changed() {
    let seed = std::env::var("CYGNET_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let nodes = pair();
    let first = first_files(&nodes[0]);
    let copy_in = |node: usize, directory: &Path, contents: &[String; 2]| {
        let copy = Copy { directory: directory.to_owned(), node, base: Some(entries(contents)) };
        copy.write(contents);
        copy
    };
    let places = [(0, ""), (1, ""), (0, "home"), (1, "job")];
    let mut copies = places.map(|(node, name)| copy_in(node, &nodes[node].path(name), &first));
    for copy in &copies {
        succeeds(&nodes[copy.node], "anna", APPLY, &copy.directory);
    }
    let mut world = World { nodes, running: first, seen: BTreeMap::new() };
    for step in 0..STEPS {
        let other = copies[random.random_range(0..copies.len())].read();
        let copy = &mut copies[random.random_range(0..places.len())];
        let action = random.random_range(0..12);
        println!("seed {seed}, step {step}: action {action} in {}", copy.directory.display());
        match action {
            0..=4 => edit(copy, step, &mut random),
            5..=7 => _ = world.apply(copy, false),
            8 => world.update(copy),
            9 => _ = world.apply(copy, true),
            10 => {
                copy.write(&other);
                copy.base = None;
            }
            _ => {
                let mut fresh =
                    copy_in(copy.node, &world.nodes[copy.node].path(&format!("run{step}")), &other);
                fresh.base = None;
                assert!(world.apply(&mut fresh, false), "a fresh checkout is refused");
            }
        }
    }
    println!("{:?}", world.seen);
    assert!(["applied", "refused", "merged"].iter().all(|outcome| world.seen.contains_key(outcome)));
}

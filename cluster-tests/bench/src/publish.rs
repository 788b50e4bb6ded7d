//! Writes results into the manual. Each has its place between `<!-- bench: NAME -->` and `<!-- /bench -->`.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Args;
use cygnet_lab::command;

use super::results::Results;
use super::{Contender, RunArgs, report, tables};

const PAGE: &str = "docs/develop/benchmarks.md";
const END: &str = "<!-- /bench -->";

#[derive(Args, Clone, Debug)]
pub(super) struct Target {
    /// Replace the figures in the manual of this repository.
    #[arg(long, value_name = "FOLDER")]
    write: Option<PathBuf>,
}

impl Target {
    /// Prints tables, and writes them into the page below a line about the machine and the programs.
    pub(super) fn tables(&self, name: &str, contenders: &[Contender], tables: &str) -> Result<()> {
        print!("{tables}");
        let Some(root) = &self.write else { return Ok(()) };
        replace(&root.join(PAGE), name, &format!("\n\n{}\n{tables}\n", conditions(contenders)?))
    }
}

/// Publishes the results of `run`: the tables, the README's summary, and the chart.
pub(super) fn comparison(args: &RunArgs, all: &[Results]) -> Result<()> {
    let has_run = |contender: &Contender| all.iter().any(|results| results.row(*contender).is_some());
    let contenders: Vec<Contender> = Contender::every().filter(has_run).collect();
    args.target.tables("loads", &contenders, &tables::all(all))?;
    let Some(root) = &args.target.write else { return Ok(()) };

    let summary =
        tables::summary(all).context("the README needs `rest` and a load, with Cygnet and HAProxy")?;
    replace(&root.join("README.md"), "summary", &summary)?;
    let figures = tempfile::NamedTempFile::new()?;
    fs::write(&figures, report::json(all)?)?;
    let arguments = [root.join("scripts/bench_chart.py"), figures.path().into(), root.join("docs/cpu.svg")];
    command::run("python3", &arguments).map(drop)
}

fn conditions(contenders: &[Contender]) -> Result<String> {
    let processors = fs::read_to_string("/proc/cpuinfo")?;
    let model =
        processors.lines().find_map(|line| Some(line.strip_prefix("model name")?.split_once(": ")?.1));
    let mut text = format!(
        "Measured on {} cores ({}) with Linux {}:\n\n",
        processors.lines().filter(|line| line.starts_with("processor")).count(),
        model.unwrap_or(std::env::consts::ARCH),
        fs::read_to_string("/proc/sys/kernel/osrelease")?.trim(),
    );
    for contender in contenders {
        text += &format!("- {} {}\n", contender.title(), contender.version()?);
    }
    Ok(text.trim_end().to_owned())
}

fn replace(path: &Path, name: &str, text: &str) -> Result<()> {
    let page = fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    let page =
        replaced(&page, name, text).with_context(|| format!("{} has no place for {name}", path.display()))?;
    fs::write(path, page).with_context(|| format!("cannot write {}", path.display()))
}

fn replaced(page: &str, name: &str, text: &str) -> Option<String> {
    let start = format!("<!-- bench: {name} -->");
    let (before, rest) = page.split_once(&start)?;
    let (_, after) = rest.split_once(END)?;
    Some(format!("{before}{start}{text}{END}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_text_between_the_named_markers_is_replaced() {
        let page = "a <!-- bench: one -->1<!-- /bench --> b <!-- bench: two -->2<!-- /bench --> c";
        assert_eq!(replaced(page, "two", "3"), Some(page.replace('2', "3")));
        assert_eq!(replaced(page, "one", "3"), Some(page.replace('1', "3")));
        assert_eq!(replaced(page, "three", "3"), None);
    }

    #[test]
    fn the_manual_has_a_place_for_each_result() {
        let read = |path| fs::read_to_string(format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        for name in ["loads", "latency", "sites", "forward"] {
            assert!(replaced(&read(PAGE), name, "").is_some(), "{name}");
        }
        assert!(replaced(&read("README.md"), "summary", "").is_some());
    }
}

//! Parsers for the keys that accompany `files` in a rule, and for `downloads`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use toml::de::DeValue;

use super::http_values::{LIST_ENTRIES_MAX, directory, list, path, token_text};
use super::{PATH_BYTES_MAX, quoted, template, text_of};
use crate::model::{Fallback, FallbackQuery, TryFile};
use crate::text::problem::{Fault, wrong_type};

/// Maximum number of names in `try_files`. Each costs system calls in every request for a missing file.
pub const TRY_FILES_MAX: usize = 8;
/// Maximum number of `link_targets` of one rule.
pub const LINK_TARGETS_MAX: usize = 16;
/// Maximum number of names in `dot_files`.
pub const DOT_FILES_MAX: usize = 64;
/// Maximum number of directories in `downloads`.
pub const DOWNLOADS_MAX: usize = 16;
const ENTRY_BYTES_MAX: usize = 255;

pub(crate) fn fallback(value: &DeValue<'_>) -> Result<Fallback, Fault> {
    let given = text_of(value, PATH_BYTES_MAX, "\"/index.html\"")?;
    if given == "servers" {
        return Ok(Fallback::Servers);
    }
    let (file, query) = given.split_at(given.find('?').unwrap_or(given.len()));
    let file = path(file).ok().filter(|path| !path.ends_with('/') && !path.contains("/."));
    let file = file.ok_or_else(|| {
        let what = format!("{} is not a file below the directory of `files`", quoted(&given));
        Fault::new(what, "write \"/index.html\", or \"servers\"")
    })?;
    if query.is_empty() {
        return Ok(Fallback::File(file));
    }
    let before_mark = query.strip_suffix('?');
    let text = template::fallback_query(before_mark.unwrap_or(query).get(1..).unwrap_or_default())?;
    Ok(Fallback::Script(file, FallbackQuery { text, keeps_rest: before_mark.is_none() }))
}

pub(crate) fn dot_files(value: &DeValue<'_>) -> Result<Vec<String>, Fault> {
    list(value, DOT_FILES_MAX, |entry| {
        let name = text_of(entry, ENTRY_BYTES_MAX, "\".treeinfo\"")?;
        let is_name = name.starts_with('.') && !name.contains('/') && path(&format!("/{name}")).is_ok();
        if !is_name {
            let what = format!("{} is not a name that begins with a dot", quoted(&name));
            let remedy = r#"write each name without a directory or a wildcard, as in [".treeinfo"]"#;
            return Err(Fault::new(what, remedy));
        }
        Ok(name)
    })
}

/// Parses a table of paths with their directories, or a list of directories that stand for themselves.
pub(crate) fn downloads(value: &DeValue<'_>) -> Result<BTreeMap<String, PathBuf>, Fault> {
    let Some(table) = value.as_table() else {
        let directories = list(value, DOWNLOADS_MAX, directory)?;
        return directories.into_iter().map(|it| Ok((download_path(&it.to_string_lossy())?, it))).collect();
    };
    if table.len() > DOWNLOADS_MAX {
        let what = format!("{} entries, and {DOWNLOADS_MAX} is the limit", table.len());
        return Err(Fault::new(what, "remove some"));
    }
    let mut directories = BTreeMap::new();
    for (key, value) in table {
        let key: &str = key.get_ref();
        if directories.insert(download_path(key)?, directory(value.get_ref())?).is_some() {
            return Err(Fault::new(format!("the path {} has two directories", quoted(key)), "remove one"));
        }
    }
    Ok(directories)
}

fn download_path(given: &str) -> Result<String, Fault> {
    path(given.strip_suffix('/').filter(|rest| !rest.is_empty()).unwrap_or(given))
}

pub(crate) fn try_files(value: &DeValue<'_>) -> Result<Vec<TryFile>, Fault> {
    list(value, TRY_FILES_MAX, |entry| try_file(&text_of(entry, ENTRY_BYTES_MAX, "\"{path}.html\"")?))
}

fn try_file(given: &str) -> Result<TryFile, Fault> {
    let example = r#"write a list such as ["{path}", "{path}.html", "{path}/index.html"]"#;
    if given.starts_with('/') {
        let is_file = !given.ends_with('/') && !given.contains("/.") && !given.contains('$');
        let what = format!("{} is not a file below the directory of `files`", quoted(given));
        return match path(given) {
            Ok(file) if is_file && file.contains('{') => template::of_path_and_groups(&file)
                .map(TryFile::Built)
                .ok_or_else(|| Fault::new(what, example)),
            Ok(file) if is_file => Ok(TryFile::Fixed(file)),
            _ => Err(Fault::new(what, example)),
        };
    }
    let Some(suffix) = given.strip_prefix("{path}") else {
        let is_last_resort = given.starts_with(['=', '@']);
        let remedy = if is_last_resort { "remove it: `fallback` applies if no file exists" } else { example };
        return Err(Fault::new(format!("{} does not begin with {{path}}", quoted(given)), remedy));
    };
    let suffix = if suffix == "/" { "/index.html" } else { suffix };
    let name = suffix.strip_prefix('/').unwrap_or(suffix);
    if suffix.starts_with("/.") || !name.chars().all(|c| c.is_alphanumeric() || "._-".contains(c)) {
        let what = format!("{} adds neither an extension nor the name of an index", quoted(given));
        return Err(Fault::new(what, example));
    }
    Ok(TryFile::Suffix(suffix.to_owned()))
}

pub(crate) fn precompressed(value: &DeValue<'_>) -> Result<Vec<String>, Fault> {
    let remedy = r#"write "gzip" for files that end in .gz, "br" for .br, or ["br", "gzip"]"#;
    let coding = |entry: &DeValue<'_>| match entry.as_str() {
        Some(coding @ ("br" | "gzip")) => Ok(coding.to_owned()),
        Some(other) => Err(Fault::new(format!("{} is not a known encoding", quoted(other)), remedy)),
        None => Err(wrong_type("the name of an encoding", entry, remedy)),
    };
    list(value, 2, coding)
}

pub(crate) fn link_targets(value: &DeValue<'_>) -> Result<Vec<PathBuf>, Fault> {
    list(value, LINK_TARGETS_MAX, directory)
}

pub(crate) fn media_types(value: &DeValue<'_>) -> Result<BTreeMap<String, String>, Fault> {
    let remedy = r#"write { gmi = "text/gemini", txt = "text/plain; charset=iso-8859-1" }"#;
    let table = value.as_table().ok_or_else(|| wrong_type("a table", value, remedy))?;
    if table.len() > LIST_ENTRIES_MAX {
        let what = format!("{} entries, and {LIST_ENTRIES_MAX} is the limit", table.len());
        return Err(Fault::new(what, "remove some"));
    }
    let mut types = BTreeMap::new();
    for (key, value) in table {
        let key: &str = key.get_ref();
        let extension = key.strip_prefix('.').unwrap_or(key).to_ascii_lowercase();
        if extension != "*" && !extension.chars().all(|c| c.is_alphanumeric() || "_-+".contains(c)) {
            return Err(Fault::new(format!("{} is not the last extension of a file", quoted(key)), remedy));
        }
        let media_type = text_of(value.get_ref(), ENTRY_BYTES_MAX, "\"text/plain\"")?;
        if !is_media_type(&media_type) {
            return Err(Fault::new(format!("{} is not a media type", quoted(&media_type)), remedy));
        }
        if types.insert(extension, media_type).is_some() {
            return Err(Fault::new(format!("the extension {} has two types", quoted(key)), "remove one"));
        }
    }
    Ok(types)
}

fn is_media_type(given: &str) -> bool {
    let essence = given.split(';').next().unwrap_or_default();
    let Some((kind, subtype)) = essence.split_once('/') else { return false };
    token_text(kind).is_ok()
        && token_text(subtype).is_ok()
        && !essence.contains('*')
        && !given.ends_with(' ')
        && given.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic())
}

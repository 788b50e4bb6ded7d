//! Translates `types` and `default_type`.
//!
//! An operator's own `types` are carried over. Of the hundred entries in `mime.types`, only those are that give a present file
//! another type than Cygnet would.

use std::collections::BTreeMap;
use std::path::Path;

use cygnet_traffic::http::files::{media_types, scripts};

use super::holdings::Holdings;
use crate::nginx::scope::Scope;
use crate::nginx::tree::Statement;
use crate::report::Notes;

const BINARY: &str = "application/octet-stream";
/// nginx's `default_type`.
const DEFAULT: &str = "text/plain";

/// The entries of `media_types`.
pub(super) fn of(
    scope: &Scope<'_>,
    holdings: &Holdings<'_, '_>,
    notes: &mut Notes,
) -> BTreeMap<String, String> {
    let (stock, own): (Vec<_>, Vec<_>) =
        scope.all(&["types"]).into_iter().partition(|block| is_stock(block, notes));
    let given = scope.get("default_type");
    let default = given.map_or(DEFAULT, |it| it.arg(0));
    for statement in stock.iter().chain(&own).copied().chain(given) {
        notes.translated(statement.directive);
    }
    let mut types = entries(&own);
    // In `http`, the block probably adds to a `mime.types` that is not at hand.
    let is_nested = scope.blocks().last().is_some_and(|http| {
        own.first().is_some_and(|first| !http.named("types").any(|it| std::ptr::eq(it, *first)))
    });
    if stock.is_empty() && is_nested {
        types.insert("*".to_owned(), default.to_owned());
    } else {
        let table = entries(&stock);
        let listed = |extension: &str| table.get(extension).map_or(default, String::as_str);
        // A type would publish the scripts that appear later.
        let differs = |extension: &str| {
            listed(extension) != cygnets(extension)
                && scripts::extension(Path::new(&format!("a.{extension}")), true).is_none()
        };
        let mut extensions = if stock.is_empty() { Vec::new() } else { holdings.extensions(differs) };
        if given.is_some() {
            extensions.push("");
        }
        for extension in extensions {
            types.entry(extension.to_owned()).or_insert_with(|| listed(extension).to_owned());
        }
        types.retain(|extension, media_type| media_type != cygnets(extension));
    }
    types.retain(|extension, media_type| {
        let is_extension = extension.chars().all(|it| it.is_alphanumeric() || "_-+".contains(it));
        (is_extension || extension == "*") && media_type.contains('/')
    });
    types
}

/// The first of the operator's own `types` that gives an extension another type than Cygnet would.
pub(in crate::nginx::http) fn own_types<'a>(scope: &Scope<'a>, notes: &Notes) -> Option<&'a Statement> {
    let differs = |block: &&Statement| {
        entries(&[*block]).iter().any(|(extension, media_type)| media_type != cygnets(extension))
    };
    scope.all(&["types"]).into_iter().filter(|block| !is_stock(block, notes)).find(differs)
}

fn is_stock(block: &Statement, notes: &Notes) -> bool {
    notes.position(block.directive).file.ends_with("mime.types")
}

fn cygnets(extension: &str) -> &'static str {
    media_types::of_extension(extension).unwrap_or(BINARY)
}

/// The type of each extension. The last entry counts.
fn entries(blocks: &[&Statement]) -> BTreeMap<String, String> {
    let mut types = BTreeMap::new();
    for entry in blocks.iter().flat_map(|block| block.block.statements()) {
        for extension in entry.args.words_from(0).iter().filter(|extension| *extension != "*") {
            types.insert(extension.to_ascii_lowercase(), entry.name.clone());
        }
    }
    types
}

//! Parses text with variables: the values of headers, redirects and rewritten paths.

use toml::de::DeValue;

use super::foreign_variables::{in_template, our_variable};
use super::http_values::{VALUE_BYTES_MAX, has_dot_segment, token, token_text};
use crate::model::{Lookup, Piece, Template, Variable};
use crate::text::problem::{Fault, did_you_mean, wrong_type};
use crate::values::{quoted, text_of};

type Checked<T> = Result<T, Fault>;

/// Parses a value that is not empty, without the spaces around it.
pub(crate) fn template(value: &DeValue<'_>) -> Checked<Template> {
    match text_of(value, VALUE_BYTES_MAX, "\"{host}\"")?.trim_matches(' ') {
        "" => Err(Fault::new("the value has only spaces", "write a value")),
        given => parse(given),
    }
}

/// Parses the replacement for the match of a regular expression, which may be empty.
pub(crate) fn replacement(value: &DeValue<'_>) -> Checked<Template> {
    match value.as_str() {
        Some("") => Ok(Template::default()),
        _ => parse(&text_of(value, VALUE_BYTES_MAX, "\"https://\"")?),
    }
}

/// Parses a value that may be empty, or have several lines.
pub(crate) fn lines(value: &DeValue<'_>) -> Checked<Template> {
    let given = value.as_str().ok_or_else(|| wrong_type("a string", value, "write it in quotes"))?;
    if given.len() > VALUE_BYTES_MAX {
        let what = format!("{} bytes, and {VALUE_BYTES_MAX} is the limit", given.len());
        return Err(Fault::new(what, "shorten the value"));
    }
    if given.contains(|c: char| c.is_control() && !c.is_ascii_whitespace()) {
        return Err(Fault::new(format!("{} has a control character", quoted(given)), "remove it"));
    }
    split(given)
}

fn parse(given: &str) -> Checked<Template> {
    if given.contains(char::is_control) {
        return Err(Fault::new(format!("{} has a control character", quoted(given)), "write one line"));
    }
    split(given)
}

/// `{{` and `}}` stand for braces.
fn split(given: &str) -> Checked<Template> {
    let (mut pieces, mut text, mut rest) = (Vec::new(), String::new(), given);
    while let Some(at) = rest.find(['{', '}']) {
        let (before, marked) = rest.split_at(at);
        text.push_str(before);
        if let Some(after) = marked.strip_prefix("{{").or_else(|| marked.strip_prefix("}}")) {
            text.push_str(&marked[..1]);
            rest = after;
            continue;
        }
        let (name, after) =
            marked.strip_prefix('{').and_then(|inner| inner.split_once('}')).ok_or_else(|| {
                Fault::new(format!("{} has a single brace", quoted(given)), "write {{ or }} for a brace")
            })?;
        pieces.extend((!text.is_empty()).then(|| Piece::Text(std::mem::take(&mut text))));
        pieces.push(piece(name)?);
        rest = after;
    }
    text.push_str(rest);
    pieces.extend((!text.is_empty()).then_some(Piece::Text(text)));
    Ok(Template(pieces))
}

fn piece(name: &str) -> Checked<Piece> {
    let Some(colon) = name.find(':') else { return plain_piece(name) };
    let (name, suffix) = name.split_at(colon);
    let plain = plain_piece(name)?;
    if matches!(plain, Piece::Capture(_)) {
        return Err(Fault::new(
            "a group takes no suffix",
            format!("write {plain}, which is encoded in a query"),
        ));
    }
    let encoded = Piece::Encoded(Box::new(plain));
    if suffix != Piece::ENCODED {
        return Err(Fault::new(format!("there is no suffix {}", quoted(suffix)), format!("write {encoded}")));
    }
    Ok(encoded)
}

fn plain_piece(name: &str) -> Checked<Piece> {
    if let [digit @ b'1'..=b'9'] = name.as_bytes() {
        return Ok(Piece::Capture(digit - b'0'));
    }
    if let Some((prefix, name)) = name.split_once('.')
        && let Some(source) = Lookup::ALL.into_iter().find(|source| source.prefix() == prefix)
    {
        return Ok(Piece::Named(source, token_text(name)?));
    }
    variable(name).map(Piece::Variable)
}

fn variable(name: &str) -> Checked<Variable> {
    let known = Variable::ALL.iter().find(|(known, _)| *known == name);
    known.map(|(_, variable)| *variable).ok_or_else(|| {
        let names = Variable::ALL.map(|(name, _)| name);
        let ours = our_variable(&format!("{{{name}}}")).or_else(|| our_variable(&format!("${name}")));
        let remedy = match (ours, did_you_mean(name, &names)) {
            (Some(ours), _) => format!("write {ours}"),
            (None, Some(meant)) => format!("did you mean {{{meant}}}?"),
            (None, None) => format!("write {{{{ and }}}} for braces, or one of {}, header.NAME, cookie.NAME, query.NAME, auth.NAME, 1 to 9", names.join(", ")),
        };
        Fault::new(format!("there is no variable {}", quoted(name)), remedy)
    })
}

/// Parses the target of a redirect: a URL or an absolute path.
pub(crate) fn location(value: &DeValue<'_>) -> Checked<Template> {
    let location = template(value)?;
    let text = location.to_string();
    let is_absolute = match location.0.first() {
        Some(Piece::Text(first)) => first.starts_with('/') || first.contains("://"),
        Some(Piece::Capture(_) | Piece::Named(Lookup::Auth, _)) => true,
        _ => {
            ["{scheme}://", "{url}", "{uri}", "{path}", "{rest}"].iter().any(|start| text.starts_with(start))
        }
    };
    if !is_absolute || !text.chars().all(|c| c.is_ascii_graphic()) {
        let remedy = "write \"https://www.example.org{uri}\" or \"/new{rest}\", with spaces and non-ASCII characters percent-encoded";
        let remedy = in_template(&location).map_or_else(|| remedy.to_owned(), |fault| fault.remedy);
        return Err(Fault::new(format!("{} is not a URL", quoted(&text)), remedy));
    }
    Ok(location)
}

/// Parses the path of `rewrite`, which is sent as it is, apart from its captures.
pub(crate) fn rewrite(value: &DeValue<'_>) -> Checked<Template> {
    let given = text_of(value, VALUE_BYTES_MAX, "\"/\"")?;
    let is_allowed = |piece: &Piece| match piece {
        Piece::Text(text) => text.chars().all(|c| c.is_ascii_graphic() && !matches!(c, '#' | '{' | '}')),
        Piece::Capture(_) => true,
        Piece::Variable(_) | Piece::Named(..) | Piece::Encoded(_) => false,
    };
    let is_path = given.starts_with(['/', '{']) && !has_dot_segment(&given);
    parse(&given).ok().filter(|path| is_path && path.0.iter().all(is_allowed)).ok_or_else(|| {
        let remedy = "write a path such as \"/v2\" or \"/api/{1}\", without other variables, and with other characters percent-encoded";
        Fault::new(format!("{} is not a path", quoted(&given)), remedy)
    })
}

/// Parses printable text with no other variables than `{path}` and the groups of `path_regex`.
pub(super) fn of_path_and_groups(given: &str) -> Option<Template> {
    let is_allowed = |piece: &Piece| match piece {
        Piece::Text(text) => text.chars().all(|c| c.is_ascii_graphic() && !"#{}?$".contains(c)),
        Piece::Capture(_) | Piece::Variable(Variable::Path) => true,
        Piece::Variable(_) | Piece::Named(..) | Piece::Encoded(_) => false,
    };
    parse(given).ok().filter(|text| text.0.iter().all(is_allowed))
}

/// Parses the query of `fallback`, without its `?`.
pub(super) fn fallback_query(given: &str) -> Checked<Template> {
    of_path_and_groups(given).ok_or_else(|| {
        let remedy = "write \"/index.php?q={path}\", with no variables but {path} and {1} to {9}; the client's query is appended";
        Fault::new(format!("{} is not a query for a fallback", quoted(given)), remedy)
    })
}

/// Parses the name of a header, or text with variables.
pub(crate) fn hashed(value: &DeValue<'_>) -> Checked<Template> {
    if value.as_str().is_some_and(|text| text.contains('{')) {
        return template(value);
    }
    Ok(Template(vec![Piece::Named(Lookup::Header, token(value)?)]))
}

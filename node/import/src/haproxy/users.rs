//! Turns user lists into hashes. A clear password is hashed, and is written nowhere.

use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use base64::{Engine, alphabet};

use super::translation::Translation;
use crate::report::Directive;

/// The cost that `htpasswd -B -C 10` and `cygnet access hash` use.
const BCRYPT_COST: u32 = 10;
/// bcrypt ignores the rest of a longer password.
const BCRYPT_BYTES_MAX: usize = 72;
const BCRYPT64: GeneralPurpose = GeneralPurpose::new(&alphabet::BCRYPT, NO_PAD);

/// The users of a list, or those in one of its groups.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Login {
    pub(super) list: String,
    pub(super) groups: Vec<String>,
}

/// Hashes a clear password with a random salt.
pub(super) fn hash(cx: &mut Translation<'_>, password: &str, source: Directive) -> Option<String> {
    let mut salt = [0; 16];
    let is_usable = password.len() < BCRYPT_BYTES_MAX && openssl::rand::rand_bytes(&mut salt).is_ok();
    if !is_usable {
        cx.notes.lost(source, "the user cannot log in, because bcrypt takes at most 71 bytes of a password");
        return None;
    }
    cx.notes.translated(source);
    Some(hash_with_salt(password, salt))
}

fn hash_with_salt(password: &str, salt: [u8; 16]) -> String {
    let digest = bcrypt::bcrypt(BCRYPT_COST, salt, &[password.as_bytes(), &[0]].concat());
    format!("$2b${BCRYPT_COST}${}{}", BCRYPT64.encode(salt), BCRYPT64.encode(&digest[..23]))
}

/// The names and hashes of the users who may log in.
pub(super) fn accounts(cx: &mut Translation<'_>, login: &Login) -> Vec<(String, String)> {
    let Some(list) = cx.config.section("userlist", &login.list) else { return Vec::new() };
    let lists =
        |names: Option<&str>, name: &str| names.is_some_and(|names| names.split(',').any(|it| it == name));
    let mut accounts = Vec::new();
    cx.notes.translated(list.head.id);
    for group in list.all("group") {
        group.ignore_word(1);
        group.ignore_value("users");
        cx.notes.translated(group.id);
    }
    for user in list.all("user").filter(|user| !user.is_incomplete) {
        let (name, groups) = (user.word(1), user.value("groups"));
        let is_member = |group: &String| {
            lists(groups, group)
                || list.all("group").any(|line| line.word(1) == group && lists(line.value("users"), name))
        };
        if !login.groups.is_empty() && !login.groups.iter().any(is_member) {
            continue;
        }
        let is_supported =
            |hash: &str| ["$5$", "$6$", "$2a$", "$2b$", "$2y$"].iter().any(|it| hash.starts_with(it));
        let hash = match (user.value("insecure-password"), user.value("password")) {
            (Some(clear), _) => hash(cx, clear, user.id),
            (None, Some(hash)) if is_supported(hash) => Some(hash.to_owned()),
            _ => {
                cx.notes.lost(user.id, "the user cannot log in until you add a hash in bcrypt or SHA-crypt");
                None
            }
        };
        cx.notes.translated(user.id);
        accounts.extend(hash.map(|hash| (name.to_owned(), hash)));
    }
    accounts
}

/// The path of the file for `basic_auth`.
pub(super) fn password_file(cx: &mut Translation<'_>, login: &Login) -> String {
    if let Some(path) = cx.password_files.get(login) {
        return path.clone();
    }
    let lines: Vec<_> = accounts(cx, login).iter().map(|(name, hash)| format!("{name}:{hash}\n")).collect();
    // Cygnet takes a file without even a comment for an accident.
    let text = if lines.is_empty() { "# no users\n".to_owned() } else { lines.concat() };
    let path = cx.draft.private_file(&format!("{}.htpasswd", login.list), text);
    cx.password_files.insert(login.clone(), path.clone());
    path
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_hash_equals_that_of_the_c_library() {
        let expected = "$2b$10$......................a8yCYP74N5C7MbVWc4itOGadCb9nAeG";
        assert_eq!(super::hash_with_salt("secret", [0; 16]), expected);
    }
}

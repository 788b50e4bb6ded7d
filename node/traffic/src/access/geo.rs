//! The country of an address, from a database in MaxMind's format (GeoLite2-Country, DB-IP and others).
//!
//! The whole file is read when a plan needs it, and again when it has changed; a look-up reads memory only.
//! It takes about 100 steps, and no allocation.

use std::fmt;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use arc_swap::ArcSwapOption;
use maxminddb::{LookupResult, MaxMindDbError, PathElement, Reader, WithinOptions};
use parking_lot::Mutex;

/// The largest file that is read, bytes. The largest databases with countries, those of all cities, have
/// about 130 MiB.
const FILE_MAX: u64 = 1024 * 1024 * 1024;
/// The number of networks that are sampled. If none has a country, this is not a country database.
const NETWORKS_SAMPLED: usize = 10_000;
/// The paths to the two-letter country code: in the databases of MaxMind and DB-IP, in IPinfo's current ones,
/// and in its older ones. `country` is the code in one format, and a name or a map in another.
const COUNTRY_CODE_PATHS: [&[PathElement<'static>]; 3] = [
    &[PathElement::Key("country"), PathElement::Key("iso_code")],
    &[PathElement::Key("country_code")],
    &[PathElement::Key("country")],
];

/// A country database. Its file may be replaced while it is in use.
pub struct Countries {
    file: PathBuf,
    /// The database that was read last; empty until the file could be used.
    reader: ArcSwapOption<Reader<Vec<u8>>>,
    file_state: Mutex<FileState>,
}

/// The result of the last check of the file.
#[derive(Clone, Default)]
struct FileState {
    /// The file's length and time of change, to notice a new one.
    version: Option<(u64, SystemTime)>,
    problem: Option<GeoError>,
}

/// Why a country database cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {}", self.what(), self.remedy())]
pub enum GeoError {
    /// The file is missing or cannot be read; with the reason.
    Read(PathBuf, String),
    /// The file is damaged, or no country database; with the reason.
    Broken(PathBuf, String),
}

impl GeoError {
    /// The error message, with the file's name.
    #[must_use]
    pub fn what(&self) -> String {
        match self {
            Self::Read(file, error) => {
                format!("the country database {} cannot be read ({error})", file.display())
            }
            Self::Broken(file, reason) => format!("{} is no country database ({reason})", file.display()),
        }
    }

    /// The remedy for the administrator.
    #[must_use]
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::Read(..) => {
                "install one in MaxMind's format (GeoLite2-Country.mmdb, for instance) there, name another file, or take \
                 the entries with countries out of the access lists"
            }
            Self::Broken(..) => {
                "get it again, whole and unpacked, in MaxMind's format (GeoLite2-Country.mmdb, for instance)"
            }
        }
    }
}

impl Countries {
    /// The database in `file`, which [`Countries::refresh`] reads. Before that no address is in any country.
    #[must_use]
    pub fn of(file: impl Into<PathBuf>) -> Self {
        Self { file: file.into(), reader: ArcSwapOption::empty(), file_state: Mutex::default() }
    }

    /// Reads the database in `file`. If `previous` has the same file, it is reused, and read again if the
    /// file has changed.
    ///
    /// # Errors
    /// The file cannot be read, or is no country database.
    pub fn open(file: &Path, previous: Option<&Arc<Self>>) -> Result<Arc<Self>, GeoError> {
        let same = previous.filter(|previous| previous.file == file);
        let countries = same.map_or_else(|| Arc::new(Self::of(file)), Arc::clone);
        countries.refresh();
        countries.problem().map_or(Ok(countries), Err)
    }

    /// A database that is in memory already; `file` is for messages.
    ///
    /// # Errors
    /// The bytes are no country database.
    pub fn from_bytes(file: impl Into<PathBuf>, bytes: Vec<u8>) -> Result<Self, GeoError> {
        let countries = Self::of(file);
        countries.reader.store(Some(Arc::new(parse_database(&countries.file, bytes)?)));
        Ok(countries)
    }

    /// Reads the file if it has changed, and uses it from now on; a file that is no database changes nothing.
    /// True if there is a new database or a new problem. Blocks on the file.
    pub fn refresh(&self) -> bool {
        // The lock is not held while the file is read: the disk may be slow, and status requests need the
        // lock.
        let before = self.file_state.lock().clone();
        let written = |facts: fs::Metadata| Some((facts.len(), facts.modified().ok()?));
        let version = fs::metadata(&self.file).ok().and_then(written);
        // A file that could not be read may be readable now without having changed.
        let unread = matches!(before.problem, Some(GeoError::Read(..)));
        if version.is_some() && version == before.version && !unread {
            return false;
        }
        let problem = match read(&self.file) {
            Ok(reader) => {
                self.reader.store(Some(Arc::new(reader)));
                None
            }
            Err(error) => Some(error),
        };
        let news = problem.is_none() || problem != before.problem;
        *self.file_state.lock() = FileState { version, problem };
        news
    }

    /// Why the file could not be used at the last check.
    #[must_use]
    pub fn problem(&self) -> Option<GeoError> {
        self.file_state.lock().problem.clone()
    }

    /// Whether a database has ever been read.
    #[must_use]
    pub fn is_known(&self) -> bool {
        self.reader.load().is_some()
    }

    #[must_use]
    pub fn file(&self) -> &Path {
        &self.file
    }

    /// The country of an address: two capital letters. An IPv4 address within an IPv6 one is looked up as
    /// IPv4.
    #[must_use]
    pub fn country(&self, address: IpAddr) -> Option<[u8; 2]> {
        let reader = self.reader.load();
        let found = reader.as_ref()?.lookup(address.to_canonical()).ok()?;
        read_country_code(&found).ok()?
    }
}

fn read(file: &Path) -> Result<Reader<Vec<u8>>, GeoError> {
    let unreadable = |error: std::io::Error| GeoError::Read(file.to_owned(), error.to_string());
    if fs::metadata(file).map_err(unreadable)?.len() > FILE_MAX {
        return Err(broken_database(file, format!("it has more than {FILE_MAX} bytes")));
    }
    parse_database(file, fs::read(file).map_err(unreadable)?)
}

fn parse_database(file: &Path, bytes: Vec<u8>) -> Result<Reader<Vec<u8>>, GeoError> {
    let reader = Reader::from_source(bytes).map_err(|error| broken_database(file, error.to_string()))?;
    match has_any_country(&reader) {
        Ok(true) => Ok(reader),
        Ok(false) => {
            let kind = &reader.metadata().database_type;
            Err(broken_database(file, format!("a database of the kind {kind:?}, which names no countries")))
        }
        Err(error) => Err(broken_database(file, error.to_string())),
    }
}

/// Whether the database names any country.
fn has_any_country(reader: &Reader<Vec<u8>>) -> Result<bool, MaxMindDbError> {
    for found in reader.networks(WithinOptions::default())?.take(NETWORKS_SAMPLED) {
        let found = found?;
        // A damaged record is an error here, and no country later.
        if read_country_code(&found)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The country of a record, in capital letters.
fn read_country_code(found: &LookupResult<'_, Vec<u8>>) -> Result<Option<[u8; 2]>, MaxMindDbError> {
    for path in COUNTRY_CODE_PATHS {
        match found.decode_path::<&str>(path) {
            Ok(text) => {
                let letters = text.and_then(|text| <[u8; 2]>::try_from(text.as_bytes()).ok());
                if let Some(letters) = letters.filter(|letters| letters.iter().all(u8::is_ascii_alphabetic)) {
                    return Ok(Some(letters.map(|letter| letter.to_ascii_uppercase())));
                }
            }
            // The value is no text.
            Err(MaxMindDbError::Decoding { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

fn broken_database(file: &Path, reason: String) -> GeoError {
    GeoError::Broken(file.to_owned(), reason)
}

impl fmt::Debug for Countries {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Countries").field("file", &self.file).finish_non_exhaustive()
    }
}

#[cfg(test)]
pub(crate) mod tests;

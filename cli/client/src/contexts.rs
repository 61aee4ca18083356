//! The context file: names of clusters, with their controllers and the user's login. The caller knows its path.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dunlin_model::{Invalid, Secret};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::identity::IdentityFiles;
use crate::strictness;

/// A larger file beside a context file is something else, and is not read. A context takes a few hundred bytes.
const NEIGHBOUR_BYTES_MAX: u64 = 1 << 20;

/// The contexts, one of which is the current one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Contexts {
    /// Name of the current context.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<String>,
    /// All contexts by name.
    #[serde(default)]
    pub contexts: BTreeMap<String, Context>,
}

/// A cluster to connect to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Context {
    /// The controllers, in the form that the function `endpoint` returns.
    pub endpoints: Vec<String>,
    /// Name of the user who is logged in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Token of that user's session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<Secret>,
}

/// Why the context file, or a context in it, cannot be used.
#[derive(Debug, Error)]
pub enum ContextError {
    /// The file cannot be read.
    #[error("reading the context file {path}: {source}")]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// The reason.
        source: std::io::Error,
    },
    /// The file is not a valid context file.
    #[error("the context file {path} is not valid: {source}")]
    Parse {
        /// Path of the file.
        path: PathBuf,
        /// The error in it.
        source: serde_norway::Error,
    },
    /// The file cannot be written.
    #[error("writing the context file {path}: {source}")]
    Write {
        /// Path of the file.
        path: PathBuf,
        /// The reason.
        source: std::io::Error,
    },
    /// There is no context of that name.
    #[error("there is no context {name:?}; existing contexts: {known}")]
    Unknown {
        /// The name.
        name: String,
        /// Names of the existing contexts, separated by commas.
        known: String,
    },
    /// The name is used for another cluster.
    #[error("the context {name:?} belongs to another cluster, at {endpoints}")]
    Taken {
        /// The name.
        name: String,
        /// Controllers of that cluster, separated by commas.
        endpoints: String,
    },
    /// Another context file in the same folder uses the name for another cluster, and so has the files of its certificates.
    #[error(
        "the context {name:?} in {path} belongs to another cluster, and its certificates would be overwritten"
    )]
    TakenBeside {
        /// The name.
        name: String,
        /// Path of that file.
        path: PathBuf,
    },
    /// No context was named, and there is no current one.
    #[error("no controller to connect to")]
    Nowhere,
}

/// Refuses names that cannot be file names, because a context's certificates are stored under its name.
pub fn check_name(name: &str) -> Result<(), Invalid> {
    let strange = |c: char| c.is_whitespace() || c.is_control() || c == '/';
    // `NAME-ca.pem` contains the authorities of the context NAME.
    if name.is_empty() || name.starts_with('.') || name.ends_with("-ca") || name.chars().any(strange) {
        let problem = format!("{name:?} is not a valid context name");
        return Err(Invalid::new(
            "NAME",
            problem,
            "text without spaces or slashes that does not begin with . or end with -ca",
        ));
    }
    Ok(())
}

/// The other context files in the folder of `path` that have a context with this name, and so the same files of certificates. Each comes
/// with its contexts, or with none if it has a syntax error.
pub fn neighbours_with(path: &Path, name: &str) -> impl Iterator<Item = (PathBuf, Contexts)> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let files = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let own = path.canonicalize().ok();
    let candidates = files.filter(move |file| {
        file.metadata().is_ok_and(|found| found.is_file() && found.len() <= NEIGHBOUR_BYTES_MAX)
            && file.canonicalize().ok() != own
    });
    candidates.filter_map(move |file| {
        let bytes = std::fs::read(&file).ok()?;
        let text = String::from_utf8_lossy(&bytes);
        match text.contains("endpoints").then(|| Contexts::read(&file))? {
            Ok(read) => read.contexts.contains_key(name).then_some((file, read)),
            Err(_) => {
                let has_key =
                    |key| text.lines().any(|line| line.split(':').next().map(str::trim) == Some(key));
                (has_key("endpoints") && has_key(name)).then(|| (file, Contexts::default()))
            }
        }
    })
}

impl Contexts {
    /// Reads the contexts in `path`. None if there is no such file.
    pub fn read(path: &Path) -> Result<Self, ContextError> {
        let text = match std::fs::read_to_string(path) {
            Ok(text) => text,
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(source) => return Err(ContextError::Read { path: path.to_owned(), source }),
        };
        serde_norway::from_str(&text).map_err(|source| ContextError::Parse { path: path.to_owned(), source })
    }

    /// Writes all contexts to `path`, replacing the file. Those that it did not have become [strict](strictness).
    pub fn write(&self, path: &Path) -> Result<(), ContextError> {
        let text = serde_norway::to_string(self).expect("a map of strings is YAML");
        let failed = |source| ContextError::Write { path: path.to_owned(), source };
        let before = Self::read(path)?.contexts;
        let mut added = self.contexts.keys().filter(|name| !before.contains_key(*name));
        added.try_for_each(|name| strictness::set(path, name, true)).map_err(failed)?;
        // The file may contain a token.
        dunlin_pki::replace_private(path, text.as_bytes()).map_err(failed)?;
        let mut removed = before.keys().filter(|name| !self.contexts.contains_key(*name));
        removed.try_for_each(|name| strictness::set(path, name, false)).map_err(failed)
    }

    /// The endpoints of the context `wanted`, or of the current one.
    pub fn endpoints(&self, wanted: Option<&str>) -> Result<Vec<String>, ContextError> {
        let name = wanted.or(self.current.as_deref()).ok_or(ContextError::Nowhere)?;
        let context = self.contexts.get(name).ok_or_else(|| ContextError::Unknown {
            name: name.to_owned(),
            known: self.contexts.keys().cloned().collect::<Vec<_>>().join(", "),
        })?;
        Ok(context.endpoints.clone())
    }

    /// The contexts in a list such as `a,b`, each once. None if that is the name of one context.
    pub fn several(&self, list: &str) -> Result<Option<Vec<String>>, ContextError> {
        if self.contexts.contains_key(list) {
            return Ok(None);
        }
        let mut names = Vec::new();
        for name in list.split(',').map(|name| name.trim().to_owned()) {
            self.endpoints(Some(&name))?;
            if !names.contains(&name) {
                names.push(name);
            }
        }
        Ok(Some(names))
    }

    /// Has the context of that name at least one of these controllers?
    pub fn is_at(&self, name: &str, endpoints: &[String]) -> bool {
        let known = self.contexts.get(name);
        known.is_some_and(|known| known.endpoints.iter().any(|endpoint| endpoints.contains(endpoint)))
    }

    /// Refuses a name that is used for another cluster, in the file at `path` or in one that shares its folder, unless `force` allows to
    /// replace that context.
    pub fn vacant(path: &Path, name: &str, endpoints: &[String], force: bool) -> Result<(), ContextError> {
        let own = Self::read(path)?;
        if force || own.is_at(name, endpoints) {
            return Ok(());
        }
        if let Some(known) = own.contexts.get(name) {
            return Err(ContextError::Taken { name: name.to_owned(), endpoints: known.endpoints.join(",") });
        }
        if !IdentityFiles::of(path, name).authorities.exists() {
            return Ok(());
        }
        match neighbours_with(path, name).find(|(_, other)| !other.is_at(name, endpoints)) {
            Some((path, _)) => Err(ContextError::TakenBeside { name: name.to_owned(), path }),
            None => Ok(()),
        }
    }

    /// Adds or replaces a context and makes it the current one.
    pub fn set(&mut self, name: &str, endpoints: Vec<String>) {
        // Controllers of another cluster must not get the token of the old context.
        let same = self.contexts.get(name).filter(|known| known.endpoints == endpoints).cloned();
        let fresh = Context { endpoints, user: None, token: None };
        self.contexts.insert(name.to_owned(), same.unwrap_or(fresh));
        self.current = Some(name.to_owned());
    }

    /// The context with exactly these endpoints: preferably the requested or the current one, otherwise any.
    fn at(&self, wanted: Option<&str>, endpoints: &[String]) -> Option<String> {
        let current = wanted.or(self.current.as_deref());
        let fits = |name: &str| self.contexts.get(name).is_some_and(|known| known.endpoints == endpoints);
        let current = current.filter(|name| fits(name)).map(str::to_owned);
        current.or_else(|| self.contexts.keys().find(|name| fits(name)).cloned())
    }

    /// The session token for these endpoints.
    pub fn token(&self, wanted: Option<&str>, endpoints: &[String]) -> Option<Secret> {
        self.contexts.get(&self.at(wanted, endpoints)?)?.token.clone()
    }

    /// Stores a session in the context with these endpoints, or in a new one. Returns the name of the context.
    pub fn log_in(
        &mut self,
        wanted: Option<&str>,
        endpoints: &[String],
        user: &str,
        token: Secret,
    ) -> String {
        let first =
            || endpoints.first().map_or("here", |text| text.trim_start_matches("https://")).to_owned();
        let name = self.at(wanted, endpoints).unwrap_or_else(first);
        let (user, token) = (Some(user.to_owned()), Some(token));
        self.contexts.insert(name.clone(), Context { endpoints: endpoints.to_vec(), user, token });
        if self.current.is_none() {
            self.current = Some(name.clone());
        }
        name
    }

    /// Removes the session from the context with these endpoints.
    pub fn log_out(&mut self, wanted: Option<&str>, endpoints: &[String]) {
        if let Some(context) = self.at(wanted, endpoints).and_then(|name| self.contexts.get_mut(&name)) {
            (context.user, context.token) = (None, None);
        }
    }

    /// The same without tokens, for output.
    pub fn without_tokens(&self) -> Self {
        let mut shown = self.clone();
        shown.contexts.values_mut().for_each(|context| context.token = None);
        shown
    }

    /// Makes an existing context the current one.
    pub fn select(&mut self, name: &str) -> Result<(), ContextError> {
        self.endpoints(Some(name))?;
        self.current = Some(name.to_owned());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A context can be written, read back and selected, and an unknown one is refused by name.
    #[test]
    fn set_write_read_select() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a/contexts.yaml");
        let mut contexts = Contexts::read(&path).unwrap();
        assert!(matches!(contexts.endpoints(None), Err(ContextError::Nowhere)));
        contexts.set("lab", vec!["https://10.0.0.1:7400".into()]);
        contexts.set("home", vec!["https://127.0.0.1:7400".into()]);
        contexts.write(&path).unwrap();
        let mut read = Contexts::read(&path).unwrap();
        assert_eq!(read, contexts);
        assert_eq!(read.endpoints(None).unwrap(), ["https://127.0.0.1:7400"]);
        read.select("lab").unwrap();
        assert_eq!(read.endpoints(None).unwrap(), ["https://10.0.0.1:7400"]);
        let error = read.select("labb").unwrap_err().to_string();
        assert_eq!(error, "there is no context \"labb\"; existing contexts: home, lab");
        let at = |endpoint: &str| vec![endpoint.to_owned(), "https://10.0.0.9:7400".into()];
        Contexts::vacant(&path, "lab", &at("https://10.0.0.1:7400"), false).unwrap();
        Contexts::vacant(&path, "new", &at("https://10.0.0.2:7400"), false).unwrap();
        Contexts::vacant(&path, "lab", &at("https://10.0.0.2:7400"), true).unwrap();
        let taken =
            Contexts::vacant(&path, "lab", &at("https://10.0.0.2:7400"), false).unwrap_err().to_string();
        assert!(taken.contains("\"lab\" belongs to another cluster, at https://10.0.0.1:7400"), "{taken}");
        assert!(check_name("lab-ca").is_err() && check_name("lab-cab").is_ok());
        std::fs::write(&path, "contexts: 3").unwrap();
        assert!(matches!(Contexts::read(&path), Err(ContextError::Parse { .. })));
    }

    #[test]
    fn a_context_file_does_not_take_the_certificates_of_its_neighbour() {
        let folder = tempfile::tempdir().unwrap();
        let [first, second] = ["first", "second.yaml"].map(|name| folder.path().join(name));
        let vacant = |endpoint: &str, force| Contexts::vacant(&second, "lab", &[endpoint.to_owned()], force);
        std::fs::write(folder.path().join("vm.yaml"), "kind: Vm").unwrap();
        std::fs::write(IdentityFiles::of(&first, "lab").authorities, "").unwrap();
        vacant("https://b:7400", false).expect("no context has these certificates");
        std::fs::write(&first, "contexts: {lab: {endpoints: ['https://a:7400']}}").unwrap();
        let refusal = vacant("https://b:7400", false).unwrap_err();
        assert!(matches!(&refusal, ContextError::TakenBeside { path, .. } if *path == first), "{refusal}");
        vacant("https://a:7400", false).expect("it is the same cluster");
        vacant("https://b:7400", true).expect("it is forced");
        assert_eq!(neighbours_with(&first, "lab").count(), 0, "a file is not its own neighbour");
        for broken in [&b"contexts\n  lab:\n"[..], b"contexts:\n  lab\n", b"# \xe9\ncontexts:\n  lab:\n"] {
            std::fs::write(&first, [broken, b"    endpoints: ['https://a:7400']"].concat()).unwrap();
            vacant("https://b:7400", false).expect_err("the file may be repaired");
        }
    }

    #[test]
    fn only_new_contexts_become_strict() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("contexts.yaml");
        let strict = || ["old", "new"].map(|name| strictness::is_strict(&path, name));
        std::fs::write(&path, "contexts: {old: {endpoints: []}}").unwrap();
        let mut contexts = Contexts::read(&path).unwrap();
        for name in ["old", "new"] {
            contexts.set(name, vec!["https://10.0.0.1:7400".into()]);
        }
        contexts.write(&path).unwrap();
        assert_eq!(strict(), [false, true]);
        Contexts::default().write(&path).unwrap();
        assert_eq!(strict(), [false, false]);
    }

    /// The context file of release 0.2 is read, with the user's session.
    #[test]
    fn contexts_of_release_0_2_are_read() {
        let text =
            "current: lab\ncontexts:\n  lab: {endpoints: ['https://10.0.0.1:7400'], user: ann, token: abc}";
        let endpoints = vec!["https://10.0.0.1:7400".to_owned()];
        let (user, token) = (Some("ann".to_owned()), Some(Secret::new("abc")));
        let lab = Context { endpoints, user, token };
        let contexts = BTreeMap::from([("lab".to_owned(), lab)]);
        let read: Contexts = serde_norway::from_str(text).unwrap();
        assert_eq!(read, Contexts { current: Some("lab".to_owned()), contexts });
    }
}

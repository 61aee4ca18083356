//! Commands for contexts.

use std::path::Path;

use clap::Subcommand;
use dunlin_client::{
    Contexts, IdentityFiles, check_name, endpoint, identity_of, neighbours_with, renew, strictness,
};
use dunlin_model::{ErrorCode, Fault, Invalid};
use serde_json::json;

use super::enrol::JoinArgs;
use super::{Surroundings, enrol, open};
use crate::args::Format;
use crate::failure::Failure;
use crate::output;

#[derive(Debug, Subcommand)]
pub enum ContextVerb {
    /// List the contexts
    #[command(visible_alias = "ls")]
    List,
    /// Create or change a context and switch to it
    Set {
        name: String,
        /// Controllers of the cluster, as for --endpoint
        #[arg(required = true)]
        endpoints: Vec<String>,
        /// Replace the context even if it belongs to another cluster
        #[arg(long)]
        force: bool,
    },
    /// Switch to a context
    Use { name: String },
    /// Show the current context, or the one given by --context, and your identity in it
    Show,
    /// Become an admin with a token and create a context for it
    Join(JoinArgs),
    /// Renew the certificate now
    Renew,
    /// Refuse likely mistakes with this context, such as an empty DUNLIN_API_TOKEN; contexts from 0.5 and earlier only warn
    Strict {
        /// Only warn
        #[arg(long)]
        off: bool,
    },
    /// Delete a context with its certificate and login from this machine; the cluster is not changed
    #[command(visible_alias = "rm")]
    Delete { name: String },
}

pub async fn run(
    verb: ContextVerb,
    asked: Option<&str>,
    around: &Surroundings,
    format: Format,
) -> Result<(), Failure> {
    let path = around.contexts.as_path();
    let mut contexts = Contexts::read(path)?;
    match verb {
        ContextVerb::List => return list(&contexts.without_tokens(), path, format),
        ContextVerb::Show => return show(&contexts, asked, path, format),
        ContextVerb::Join(args) => return enrol::join(args, path).await,
        ContextVerb::Renew => {
            let session = open(&[], asked, around, format)?;
            let nobody = || Fault::new(ErrorCode::Unauthenticated, "the context has no certificate to renew");
            let (keyring, files) = session.own.as_ref().ok_or_else(nobody)?;
            return Ok(renew(&session.fleet, keyring, files).await?);
        }
        ContextVerb::Set { name, endpoints, force } => {
            check_name(&name)?;
            let endpoints: Vec<_> =
                endpoints.iter().map(|text| endpoint(text)).collect::<Result<_, Invalid>>()?;
            Contexts::vacant(path, &name, &endpoints, force)?;
            contexts.set(&name, endpoints);
        }
        ContextVerb::Strict { off } => {
            contexts.endpoints(asked)?;
            let name = asked.or(contexts.current.as_deref()).unwrap_or_default();
            return strictness::set(path, name, !off).map_err(Failure::io(format!("marking context {name}")));
        }
        ContextVerb::Delete { name } => {
            delete(path, &name)?;
            output::remark(&format!("context {name} deleted"));
            return Ok(());
        }
        ContextVerb::Use { name } => contexts.select(&name)?,
    }
    contexts.write(path)?;
    Ok(())
}

/// Deletes a context from the file at `path`, and its certificates unless another file uses them. No other context becomes the current one.
pub fn delete(path: &Path, name: &str) -> Result<(), Failure> {
    let mut known = Contexts::read(path)?;
    known.endpoints(Some(name))?;
    known.contexts.remove(name);
    known.current.take_if(|current| current == name);
    known.write(path)?;
    match neighbours_with(path, name).next() {
        Some((other, _)) => {
            output::remark(&format!(
                "the certificates of {name} are kept, because {} uses them",
                other.display()
            ));
        }
        None => IdentityFiles::of(path, name).remove(),
    }
    Ok(())
}

/// The identity in a context, and the end of its validity.
fn identity(path: &Path, name: &str) -> Result<Option<(String, String)>, Failure> {
    let keyring = IdentityFiles::of(path, name).open()?;
    let found = keyring.and_then(|keyring| identity_of(&keyring));
    Ok(found.map(|(identity, expires)| (identity.to_string(), expires.to_string())))
}

fn show(contexts: &Contexts, asked: Option<&str>, path: &Path, format: Format) -> Result<(), Failure> {
    let endpoints = contexts.endpoints(asked)?;
    let name = asked.or(contexts.current.as_deref()).unwrap_or_default().to_owned();
    let (identity, expires) = identity(path, &name)?.unzip();
    let is_strict = strictness::is_strict(path, &name);
    match format {
        Format::Json | Format::Yaml => {
            let told = json!({"name": name, "endpoints": endpoints, "identity": identity, "expires": expires, "strict": is_strict});
            output::value(format, &told)
        }
        Format::Table | Format::Wide => {
            output::line(&format!("context    {name}"))?;
            output::line(&format!("endpoints  {}", endpoints.join(",")))?;
            output::line(&format!("identity   {}", identity.as_deref().unwrap_or("none")))?;
            if let Some(user) = contexts.contexts.get(&name).and_then(|context| context.user.as_ref()) {
                output::line(&format!("logged in  {user}"))?;
            }
            expires.map_or(Ok(()), |expires| output::line(&format!("expires    {expires}")))?;
            output::line(&format!("strict     {}", if is_strict { "yes" } else { "no" }))
        }
    }
}

fn list(contexts: &Contexts, path: &Path, format: Format) -> Result<(), Failure> {
    match format {
        Format::Json => {
            output::line(&serde_json::to_string_pretty(contexts).expect("a map of strings is JSON"))
        }
        Format::Yaml => output::value(format, contexts),
        Format::Table | Format::Wide => contexts.contexts.iter().try_for_each(|(name, context)| {
            let mark = if contexts.current.as_deref() == Some(name) { "*" } else { " " };
            let shown = identity(path, name)?.map(|(identity, _)| identity);
            let who = context.user.clone().or(shown).unwrap_or_else(|| "none".to_owned());
            output::line(&format!("{mark} {name}  {who}  {}", context.endpoints.join(",")))
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_deleted_with_the_last_context_that_uses_it() {
        let folder = tempfile::tempdir().unwrap();
        let files = ["contexts.yaml", "copy"].map(|name| folder.path().join(name));
        let key = IdentityFiles::of(&files[0], "lab").shown;
        std::fs::write(&key, "").unwrap();
        for file in &files {
            std::fs::write(file, "contexts: {lab: {endpoints: ['https://a:7400']}}").unwrap();
        }
        delete(&files[1], "lab").unwrap();
        assert!(key.exists());
        delete(&files[0], "lab").unwrap();
        assert!(!key.exists());
    }
}

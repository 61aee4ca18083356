//! A working directory of OpenTofu, with the provider installed for a user of its own.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};

use crate::{Fleet, Output};

/// The directory, which is also the user's home.
#[derive(Debug)]
pub struct Tofu {
    folder: tempfile::TempDir,
    /// The user's context file. At first it is the admin's.
    pub contexts: PathBuf,
    /// The `terraform` block that the installation has printed.
    requirements: String,
}

impl Tofu {
    /// Installs the provider, and runs `tofu init`.
    pub fn init(fleet: &Fleet) -> anyhow::Result<Self> {
        let (folder, mut install) = (tempfile::tempdir()?, fleet.command(&["terraform", "install"])?);
        install.env("HOME", folder.path());
        let tofu = Self {
            folder,
            contexts: fleet.scratch().join("contexts.yaml"),
            requirements: Fleet::output(install, "")?.ok()?,
        };
        tofu.write("")?;
        tofu.ok("init")?;
        Ok(tofu)
    }

    /// The path of a file in the directory.
    pub fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Replaces the configuration. A semicolon stands for a line break.
    pub fn write(&self, config: &str) -> anyhow::Result<()> {
        let config = config.trim_start_matches(&self.requirements).replace(';', "\n");
        Ok(std::fs::write(self.file("main.tf"), format!("{}{config}\n", self.requirements))?)
    }

    /// `tofu` with these arguments. `DUNLIN_TOFU` names another program, such as Terraform.
    pub fn command(&self, line: &str) -> Command {
        let installed = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/tools/tofu");
        let mut command = Command::new(std::env::var_os("DUNLIN_TOFU").map_or(installed, PathBuf::from));
        command.args(line.split(' ')).current_dir(&self.folder).env_clear();
        command.envs(std::env::vars_os().filter(|(name, _)| name == "PATH"));
        command.envs([("TF_CLI_ARGS", "-no-color"), ("TF_INPUT", "0"), ("CHECKPOINT_DISABLE", "1")]);
        command.envs([("HOME", self.folder.path()), ("DUNLIN_CONFIG", &self.contexts)]);
        command
    }

    fn run(&self, line: &str) -> anyhow::Result<Output> {
        Fleet::output(self.command(line), "")
            .context("running OpenTofu, which `tests/install terraform` installs")
    }

    /// Runs a command that must succeed, and returns its output.
    pub fn ok(&self, line: &str) -> anyhow::Result<String> {
        self.run(line)?.ok().with_context(|| format!("tofu {line}"))
    }

    /// Applies a configuration, which must add, change and destroy so many resources and leave an empty plan.
    pub fn apply(&self, config: &str, [added, changed, destroyed]: [usize; 3]) -> anyhow::Result<String> {
        self.write(config)?;
        let output = self.ok("apply -auto-approve")?;
        ensure!(
            output.contains(&format!(" {added} added, {changed} changed, {destroyed} destroyed")),
            "{output}"
        );
        self.plans_nothing()?;
        Ok(output)
    }

    /// Fails unless the plan is empty.
    pub fn plans_nothing(&self) -> anyhow::Result<()> {
        self.ok("plan -detailed-exitcode").map(drop)
    }

    /// Fails unless the plan of a configuration fails with all of these messages.
    pub fn refuses(&self, config: &str, messages: &[&str]) -> anyhow::Result<()> {
        self.expect_error("plan", config, messages)
    }

    /// Fails unless the apply of a configuration fails with this message.
    pub fn fails(&self, config: &str, message: &str) -> anyhow::Result<()> {
        self.expect_error("apply -auto-approve", config, &[message])
    }

    fn expect_error(&self, line: &str, config: &str, messages: &[&str]) -> anyhow::Result<()> {
        self.write(config)?;
        let Output { status, stdout, stderr } = self.run(line)?;
        let unwrapped = stderr.replace('\n', " ");
        ensure!(
            status == 1 && messages.iter().all(|message| unwrapped.contains(message)),
            "{messages:?}: {stdout}{stderr}"
        );
        Ok(())
    }
}

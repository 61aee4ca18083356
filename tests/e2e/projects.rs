//! Tests images, templates and clones of projects with the commands of their members. The guests have real disks, but boot nothing.

use anyhow::{Context as _, ensure};
use dunlin_tests::{Fleet, FleetOptions, Output, pool};
use serde_json::Value;

/// An operator of one project.
struct Member<'a> {
    fleet: &'a Fleet,
    token: String,
}

impl<'a> Member<'a> {
    fn of(fleet: &'a Fleet, project: &str) -> anyhow::Result<Self> {
        fleet.ok(&["project", "create", project])?;
        fleet.ok(&["user", "create", project, "--no-password"])?;
        fleet.ok(&[
            "binding",
            "create",
            project,
            "--role",
            "operator",
            "--user",
            project,
            "--project",
            project,
        ])?;
        let token = fleet.ok(&["api-token", "create", project, "--user", project])?.trim().to_owned();
        Ok(Self { fleet, token })
    }

    /// Runs a command line whose arguments have no spaces.
    fn run(&self, line: &str) -> anyhow::Result<Output> {
        let arguments: Vec<&str> = line.split(' ').collect();
        let output = self.fleet.command(&arguments)?.env("DUNLIN_API_TOKEN", &self.token).output()?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let status = output.status.code().unwrap_or(-1);
        Ok(Output { status, stdout: text(&output.stdout), stderr: text(&output.stderr) })
    }

    fn ok(&self, line: &str) -> anyhow::Result<String> {
        self.run(line)?.ok().with_context(|| line.to_owned())
    }

    /// The objects of a kind that the member sees.
    fn list(&self, noun: &str) -> anyhow::Result<Vec<Value>> {
        let listed: Value = serde_json::from_str(&self.ok(&format!("{noun} list -o json"))?)?;
        listed["items"].as_array().cloned().context("no items")
    }
}

/// A member imports an image, clones a VM and makes a template without any right outside the project, and another project sees none of
/// it. That one can import the same file into the same pool.
#[test]
fn real_qemu_a_project_has_images_of_its_own() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "qemu" })?;
    pool::share(&fleet, "share", 1)?;
    let (shop, other) = (Member::of(&fleet, "shop")?, Member::of(&fleet, "other")?);
    let file = fleet.scratch().join("base.raw");
    std::fs::write(&file, b"ledger--".repeat(1 << 17))?;
    let import = |name: &str, more: &str| format!("image import {name} {}{more}", file.display());

    let imported = shop.run(&import("base", " --pool share"))?;
    ensure!(
        fleet.json(&["image", "show", "base"])?["spec"]["project"] == "shop",
        "a member's image is not public"
    );
    ensure!(imported.status == 0 && imported.stderr.contains("only project shop"), "{}", imported.stderr);
    shop.ok("vm create web --project shop --mem-mib 32 --disk image=base,pool=share --dry-run")?;
    shop.ok("vm create web --project shop --mem-mib 32 --disk image=base,pool=share --start --wait")?;
    shop.ok("vm clone web full")?;
    shop.ok("vm clone web linked --linked")?;
    shop.ok("template create site --vm web --project shop")?;
    shop.ok("template create site --vm web")?;
    shop.ok("vm create from-site --template site --start --wait")?;
    let images = shop.list("image")?;
    // The image of the full clone stays until that has started.
    ensure!(images.len() == 5 && images.iter().all(|image| image["spec"]["project"] == "shop"), "{images:?}");

    ensure!(other.list("image")?.is_empty() && other.list("template")?.is_empty(), "they are not public");
    let taken = other.run("vm create thief --project other --disk image=base")?;
    ensure!(taken.status == 3 && !taken.stderr.contains("shop"), "{}", taken.stderr);
    other.ok(&import("same", " --project other --pool share"))?;
    other.ok(
        "vm create own --project other --mem-mib 32 --disk image=same,pool=share,linked --start --wait",
    )?;

    let document = fleet.scratch().join("image.yaml");
    std::fs::write(
        &document,
        "kind: Image\nmetadata: {name: applied}\nspec: {source: base.raw, project: other}\n",
    )?;
    other.ok(&format!("apply -f {}", document.display()))?;
    let public = fleet.run(&["image", "import", "public", &file.display().to_string()])?;
    ensure!(public.stderr.contains("every project can read it"), "{}", public.stderr);
    ensure!(
        shop.list("image")?.len() == images.len() + 1,
        "only the public image is new to the first project"
    );
    Ok(())
}

//! Runs the command, and opens a session if it needs one.

use crate::command::{Cli, Noun, Text};
use crate::{manual, offline, setup};
use dunlin_client::ContextError;
use dunlin_commands::failure::Failure;
use dunlin_commands::output;
use dunlin_commands::verbs::authority::CaVerb;
use dunlin_commands::verbs::vm::VmVerb;
use dunlin_commands::verbs::{Surroundings, boxed, context, enrol, open, simulate};

/// Runs one command.
pub(crate) async fn run(mut cli: Cli, around: &Surroundings) -> Result<(), Failure> {
    let format = cli.output;
    match cli.noun {
        Noun::Context(verb) => return context::run(verb, cli.context.as_deref(), around, format).await,
        Noun::Admin(verb) => return boxed::admin(verb, &around.contexts).await,
        Noun::Login(args) if args.name_a_cluster() => {
            return boxed::login_at(args, &around.contexts).await;
        }
        Noun::Ca(CaVerb::Init { dir, members }) => return offline::init(&dir, &members),
        Noun::Text(Text::Completions { shell }) => return completions(shell),
        Noun::Text(Text::Errors) => return output::line(&dunlin_commands::errors::table()),
        Noun::Text(Text::Manual { page }) => return manual::print(page.as_deref()).await,
        Noun::Simulate(args) if args.from_history.is_none() => return simulate::run(&args, format),
        // Without a desktop, `xdg-open` would spend the link on a browser for terminals.
        Noun::Portal(ref mut args) => args.no_browser |= !around.has_desktop,
        _ => {}
    }
    let session = match (open(&cli.endpoint, cli.context.as_deref(), around, format), &cli.noun) {
        (Err(Failure::Context(ContextError::Nowhere)), Noun::Vm(VmVerb::Import(args)))
            if args.dry_run && args.source.from.is_none() =>
        {
            return boxed::import_offline(args, format).await;
        }
        (Err(Failure::Context(ContextError::Nowhere)), _) => {
            return Err(Failure::NoContext(setup::why_no_context(&around.contexts)));
        }
        (session, _) => session?.select(cli.in_project.as_ref()).await?,
    };
    let done = cli.noun.run(&session).await;
    if done.is_ok() {
        enrol::learn_controllers(&session).await;
    }
    if let Some((keyring, files)) = &session.own {
        enrol::renew_when_due(&session.fleet, keyring, files).await;
    }
    done
}

fn completions(shell: clap_complete::Shell) -> Result<(), Failure> {
    let mut text = Vec::new();
    clap_complete::generate(shell, &mut <Cli as clap::CommandFactory>::command(), "dunlin", &mut text);
    output::line(&String::from_utf8_lossy(&text))
}

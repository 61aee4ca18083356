//! Has the user confirm a plan.

use std::io::{self, BufRead, IsTerminal as _, Write};

use dunlin_model::Invalid;

use crate::failure::Failure;
use crate::output;

/// Shows the plan, and asks unless `yes` is set. `objects`: what it is about, in the plural.
pub fn confirm(plan: &str, yes: bool, objects: &str) -> Result<(), Failure> {
    if yes {
        output::remark(plan);
        return Ok(());
    }
    let (stdin, stderr) = (io::stdin(), io::stderr());
    if !stdin.is_terminal() || !stderr.is_terminal() {
        let problem = format!("is missing, and there is no terminal to prompt on; {plan}");
        return Err(Invalid::new("--yes", problem, format!("--yes, to confirm these {objects}")).into());
    }
    let agreed = ask(plan, &mut stdin.lock(), &mut stderr.lock()).map_err(Failure::io("asking"))?;
    if agreed { Ok(()) } else { Err(Failure::Local("nothing was done".to_owned())) }
}

/// Prints the plan, and reads the answer.
pub(crate) fn ask(plan: &str, from: &mut impl BufRead, to: &mut impl Write) -> io::Result<bool> {
    write!(to, "{plan}\ncontinue? [y/N] ")?;
    to.flush()?;
    let mut answer = String::new();
    from.read_line(&mut answer)?;
    Ok(["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()))
}

//! `coordinator completions`: generates shell completion scripts from the clap definitions.

use clap::{Arg, Command, ValueHint};
use clap_complete::Shell;
use coordinator_job::exit::Failure;
use coordinator_job::output::print;

#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "\
For bash, add to ~/.bashrc:  source <(coordinator completions bash)
For zsh, write to a directory in $fpath:  coordinator completions zsh > ~/.zfunc/_coordinator
For fish:  coordinator completions fish > ~/.config/fish/completions/coordinator.fish")]
pub struct CompletionsArgs {
    /// Shell to generate the script for
    #[arg(value_enum)]
    pub shell: Shell,
}

impl CompletionsArgs {
    pub fn run(self, command: Command) -> Result<(), Failure> {
        print(&completions(command, self.shell))
    }
}

/// Whether an argument takes a run directory.
fn takes_run(argument: &Arg) -> bool {
    ["run", "runs", "resume"].contains(&argument.get_id().as_str())
}

/// Returns the completion script for `shell`, which suggests run directories where an argument takes one.
fn completions(command: Command, shell: Shell) -> String {
    let hint = |argument: Arg| match takes_run(&argument) {
        true => argument.value_hint(ValueHint::DirPath),
        false => argument,
    };
    let mut command = command
        .mut_args(hint)
        .mut_subcommands(|command| command.mut_args(hint));
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "coordinator", &mut script);
    let mut script = String::from_utf8_lossy(&script).into_owned();
    let of_run = |command: &&Command| command.get_positionals().any(takes_run);
    // clap's bash script ignores the value hints of positional arguments.
    for command in command.get_subcommands().filter(of_run) {
        let name = command.get_name();
        let case = format!("coordinator__subcmd__{name})\n            opts=\"");
        script = script.replace(&case, &format!("{case}latest $(compgen -d runs/) "));
    }
    script
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::args::Cli;

    #[test]
    fn bash_offers_runs_where_one_is_asked_for() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(folder.path().join("runs/20260131-235959")).unwrap();
        let offered = |words: &str| {
            let ask = format!(
                "{}\nCOMP_WORDS=(coordinator {words}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))\n\
                 _coordinator coordinator \"${{COMP_WORDS[-1]}}\" \"${{COMP_WORDS[-2]}}\"; echo \"${{COMPREPLY[@]}}\"",
                completions(Cli::command(), Shell::Bash)
            );
            // The script is too long for an argument.
            std::fs::write(folder.path().join("ask.sh"), ask).unwrap();
            let mut bash = std::process::Command::new("bash");
            let output = bash.arg("ask.sh").current_dir(folder.path()).output();
            String::from_utf8(output.unwrap().stdout).unwrap()
        };
        for command in ["predict", "evaluate", "compare", "export", "report"] {
            assert_eq!(offered(&format!("{command} r")), "runs/20260131-235959\n");
            assert_eq!(offered(&format!("{command} l")), "latest\n");
        }
    }
}

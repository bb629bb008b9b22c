//! `completions` and `man-pages`, generated from the definition of the command line.

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Args, Command};
use clap_complete::Shell;

use crate::{Verdict, show};

/// `completions`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  source <(cluster-admin completions bash)
  cluster-admin completions fish > ~/.config/fish/completions/cluster-admin.fish")]
pub struct CompletionsArgs {
    /// The shell
    pub shell: Shell,
}

/// `man-pages`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  cluster-admin man-pages ~/.local/share/man/man1")]
pub struct ManPagesArgs {
    /// The directory for the pages, one per command
    pub dir: PathBuf,
}

/// Prints the completion script.
pub fn completions(args: &CompletionsArgs, mut command: Command) -> Verdict {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, "cluster-admin", &mut script);
    // `show` reports a failure itself.
    let _ = show(&script);
    Verdict::Good
}

/// Writes the manual pages.
pub fn man_pages(ManPagesArgs { dir }: &ManPagesArgs, command: Command) -> Result<Verdict> {
    let written = std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(command, dir));
    written.with_context(|| format!("cannot write to {}", dir.display()))?;
    Ok(Verdict::Good)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    /// The help of a command and of its subcommands, without the options that all commands have.
    fn sections(command: &Command, name: &str, page: &mut String) {
        for sub in command.get_subcommands() {
            let name = format!("{name} {}", sub.get_name());
            let help = sub
                .clone()
                .bin_name(&name)
                .disable_help_flag(true)
                .disable_help_subcommand(true)
                .term_width(0)
                .render_help();
            let level = "#".repeat(name.split(' ').count());
            let title = name.trim_start_matches("cluster-admin ");
            page.push_str(&format!("\n{level} {title}\n\n{}", block(&help.to_string())));
            sections(sub, &name, page);
        }
    }

    fn block(text: &str) -> String {
        format!(
            "```text\n{}\n```\n",
            text.trim_end().lines().map(str::trim_end).collect::<Vec<_>>().join("\n")
        )
    }

    #[test]
    fn the_reference_page_is_the_help() {
        let command = Cli::command().mut_args(|arg| arg.hide_env_values(true));
        let mut page = format!(
            "# cluster-admin\n\nThis page is generated from `cluster-admin --help`. The options of the first list apply to every command.\n\n{}",
            block(&command.clone().term_width(0).render_help().to_string())
        );
        sections(&command, "cluster-admin", &mut page);
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/cluster-admin.md");
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(path, &page).unwrap();
        }
        assert!(std::fs::read_to_string(path).unwrap() == page, "run the test with UPDATE_DOCS=1 set");
    }
}

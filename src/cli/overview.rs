//! Groups the commands in `--help`.

use clap::Command;

/// The headings in `--help`, each with its commands.
const GROUPS: [(&str, &[&str]); 4] = [
    ("Use", &["local", "kv", "chat", "web", "lock", "unlock", "poll", "completions"]),
    ("Learn", &["demo", "replay", "link", "master", "grade"]),
    (
        "Operate",
        &[
            "format",
            "node",
            "status",
            "handover",
            "members",
            "join",
            "remove",
            "replace",
            "retention",
            "backup",
            "restore",
            "certs",
            "clock",
        ],
    ),
    ("Check", &["verify", "audit", "inspect", "bench", "sim"]),
];

/// Returns the program with a help that lists its commands in groups.
pub(super) fn grouped(program: Command) -> Command {
    let (header, literal) = (program.get_styles().get_header(), program.get_styles().get_literal());
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().cloned().unwrap_or_default();
            // Without `ansi`, searching the text for styles would slow down every start.
            template += &format!("  {literal}{name:11}{literal:#}  {}\n", about.ansi());
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    program.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    /// Fails if a new command is in no group, so that the help would hide it.
    #[test]
    fn each_command_is_in_one_group() {
        let program = Cli::command();
        let shown = program.get_subcommands().filter(|command| !command.is_hide_set());
        let mut shown: Vec<&str> = shown.map(Command::get_name).collect();
        let mut listed = GROUPS.map(|(_, names)| names).concat();
        shown.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, shown);
        let help = grouped(program.clone()).render_help().to_string();
        assert!(help.contains("\nUse:\n  local        Run a whole cluster"), "{help}");
        assert!(help.find("\nLearn:\n") < help.find("\nOperate:\n"), "{help}");
    }
}

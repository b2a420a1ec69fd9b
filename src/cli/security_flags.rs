//! Tests that no flag conflict can disable a security setting.
//!
//! A flag on the command line overrides the environment variable of each flag that it conflicts
//! with. A security setting may therefore conflict only with a different source of itself.

use clap::{Command, CommandFactory};

use super::Cli;

/// The security settings, each with the ids of the flags that can set it.
const SETTINGS: [&[&str]; 9] = [
    &["certs"],
    &["tls"],
    &["cluster_id"],
    &["host"],
    &["user_header"],
    &["trusted_proxy"],
    &["join_code", "join_code_file"],
    &["moderator_secret", "moderator_secret_file"],
    &["tokens", "api_tokens"],
];

/// Fails if `web --replicas` conflicts with `--certs`, and so ignores `INDELIBLE_CERTS`.
#[test]
fn a_security_flag_conflicts_only_with_its_alternatives() {
    let mut command = Cli::command();
    command.build();
    let mut seen = Vec::new();
    check(&command, &mut seen);
    for id in SETTINGS.concat() {
        assert!(seen.iter().any(|seen| seen == id), "no command has the flag {id}");
    }
}

/// Checks a command and its subcommands, and adds the ids of their flags to `seen`.
fn check(command: &Command, seen: &mut Vec<String>) {
    let setting_of = |id: &str| SETTINGS.iter().position(|ids| ids.contains(&id));
    for flag in command.get_arguments() {
        let id = flag.get_id().as_str();
        seen.push(id.to_owned());
        for other in command.get_arg_conflicts_with(flag) {
            let other = other.get_id().as_str();
            let name = command.get_name();
            assert_eq!(setting_of(id), setting_of(other), "{name}: {id} conflicts with {other}");
        }
    }
    for subcommand in command.get_subcommands() {
        check(subcommand, seen);
    }
}

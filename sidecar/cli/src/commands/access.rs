//! `quorate access`: manages the ensemble's access policy and tokens.

use std::{
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
    process::{self, ExitCode},
};

use clap::{Args, Subcommand, builder::NonEmptyStringValueParser};
use quorate::{AccessInfo, AccessMode, TokenInfo, internal::check_access};
use quorate_common::text;
use serde::Serialize;
use serde_json::json;

use crate::{
    ensemble::Ensemble,
    exit::{Exit, Failure},
    output::{self, Format},
    server_settings::path,
};

/// The maximum size of a policy file.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Starts the comments in which `access show` lists the paths that rules imply.
const IMPLIED: &str = "# implied by ";

/// The template that the editor shows when there is no policy yet.
const EXAMPLE: &str = "\
# The access policy. A request must be allowed by both this policy and the node's ACL.
# A path covers the node and its descendants. The policy is enforced only when the mode is \"on\".
mode = \"off\"

# [web]
# who = [\"x509:CN=web\", \"token:web\"]    # also spiffe:, jwt:, digest:, anyone, known, local
# application = \"web\"
# profiles = [\"prod\"]
# calls = [\"payments\"]
#
# [oncall]
# who = [\"x509:CN=ann\"]
# read = [\"/\"]
# ensemble = [\"sessions\", \"expire\", \"leader\"]    # also snapshot, backup, upgrade, members, access
";

/// Manage the access policy and tokens
#[derive(Debug, Subcommand)]
pub(crate) enum Access {
    /// Show the access policy, the paths that its rules imply, and the tokens
    Show(Ensemble),
    /// Edit the access policy in $VISUAL, $EDITOR or vi
    Edit(Ensemble),
    Apply(Apply),
    Can(Can),
    Token(Token),
    Revoke(Revoke),
}

/// Replace the access policy with the contents of a file
#[derive(Args, Debug)]
pub(crate) struct Apply {
    /// Policy file in TOML format; `-` reads standard input
    #[arg(value_name = "FILE", value_parser = path())]
    file: PathBuf,

    #[command(flatten)]
    ensemble: Ensemble,
}

/// Test whether the access policy allows an operation, and show the rule that allows it
///
/// Exits with code 9 if the operation is denied, or in trial mode, if it would be. While the policy is off, the answer for
/// an administrative operation applies to connections like this command's.
///
/// Node ACLs are not considered. A client needs no permission to ask about
/// its own identity, or about a rule that lists it.
#[derive(Args, Debug)]
pub(crate) struct Can {
    /// An identity such as x509:CN=web, `anyone`, `known`, `local`, or the name of a rule
    who: String,

    /// `read`, `write` or `acl` for a node, or `ensemble` for an administrative operation
    verb: String,

    /// Path of the node, or name of the administrative operation
    path: String,

    #[command(flatten)]
    ensemble: Ensemble,
}

/// Create a bearer token and print it once
///
/// A client that presents the token has the identity `token:NAME`. Several tokens can share a name. To rotate a token,
/// create a new one, distribute it, and revoke the old one by its ID.
#[derive(Args, Debug)]
pub(crate) struct Token {
    /// Token name: letters, digits, dots, dashes and underscores
    name: String,

    #[command(flatten)]
    ensemble: Ensemble,
}

/// Revoke all tokens with this name and close the connections that use them
#[derive(Args, Debug)]
pub(crate) struct Revoke {
    /// Token name
    name: String,

    /// Revoke only the token with this ID, as listed by `quorate access show`
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    id: Option<String>,

    #[command(flatten)]
    ensemble: Ensemble,
}

#[derive(Serialize)]
struct PolicyOutput {
    mode: &'static str,
    rules: String,
    version: u64,
    tokens: Vec<ListedToken>,
    implied: Vec<String>,
}

#[derive(Serialize)]
struct ListedToken {
    name: String,
    id: String,
    since: String,
}

#[derive(Serialize)]
struct TokenOutput {
    allowed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    rule: Option<String>,
}

impl Access {
    pub(crate) async fn run(self) -> Result<ExitCode, Failure> {
        match self {
            Self::Show(ensemble) => show(&ensemble).await,
            Self::Edit(ensemble) => edit(&ensemble).await,
            Self::Apply(Apply { file, ensemble }) => {
                let text = read(&file)?;
                let version = set(&ensemble, &text, None).await?;
                applied(&ensemble, version).await
            }
            Self::Can(can) => can.run().await,
            Self::Token(Token { name, ensemble }) => {
                let token = ensemble.within(ensemble.admin()?.issue_token(&name)).await??;
                match ensemble.output {
                    Format::Json => output::json(&json!({ "token": token }))?,
                    Format::Table => {
                        output::line(&token)?;
                        output::message(format_args!(
                            "store this token now: it cannot be shown again; its identity in the policy and \
                             in ACLs is token:{name}"
                        ));
                    }
                }
                Ok(ExitCode::SUCCESS)
            }
            Self::Revoke(Revoke { name, id, ensemble }) => {
                let ended = ensemble.within(ensemble.admin()?.end_tokens(&name, id.as_deref())).await??;
                match ensemble.output {
                    Format::Json => output::json(&json!({ "ended": ended }))?,
                    Format::Table => output::line(format!("tokens revoked: {ended}"))?,
                }
                Ok(ExitCode::SUCCESS)
            }
        }
    }
}

async fn show(ensemble: &Ensemble) -> Result<ExitCode, Failure> {
    let AccessInfo { mode, rules, version, tokens, implied, .. } =
        ensemble.within(ensemble.admin()?.access()).await??;
    let tokens = tokens.into_iter().map(|TokenInfo { name, id, since, .. }| {
        let since = humantime::format_rfc3339_seconds(since).to_string();
        ListedToken { name, id, since }
    });
    match ensemble.output {
        Format::Json => {
            let mode = match mode {
                AccessMode::Trial => "trial",
                AccessMode::On => "on",
                _ => "off",
            };
            output::json(&PolicyOutput { mode, rules, version, tokens: tokens.collect(), implied })?;
        }
        // The output is valid input for `access apply`.
        Format::Table => {
            let mut text = if rules.trim().is_empty() { "# no access policy is set\n".into() } else { rules };
            if !text.ends_with('\n') {
                text.push('\n');
            }
            for line in implied {
                text.push_str(&format!("{IMPLIED}{}\n", line.replace(char::is_control, " ")));
            }
            for ListedToken { name, id, since } in tokens {
                text.push_str(&format!("# token:{name} {id} since {since}\n"));
            }
            output::bytes(text.as_bytes())?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn edit(ensemble: &Ensemble) -> Result<ExitCode, Failure> {
    let found = ensemble.within(ensemble.admin()?.access()).await??;
    let before = if found.rules.is_empty() { EXAMPLE } else { found.rules.as_str() };
    let create = || -> std::io::Result<_> {
        let file = tempfile::Builder::new().prefix("quorate-access-").suffix(".toml").tempfile()?;
        fs::write(file.path(), before)?;
        Ok(file.keep()?.1)
    };
    let path = create().map_err(|error| {
        Failure::new(
            Exit::Refused,
            format_args!("cannot write the policy to a temporary file in {}: {error}", std::env::temp_dir().display()),
        )
        .next("set TMPDIR to a writable directory, or use `quorate access apply`")
    })?;
    let edited = open_editor(&path).and_then(|()| read(&path));
    let outcome = match edited {
        Ok(text) if text == before => {
            output::line("the policy is unchanged")?;
            Ok(ExitCode::SUCCESS)
        }
        Ok(text) => match set(ensemble, &text, Some(found.version)).await {
            Ok(version) => applied(ensemble, version).await,
            Err(failure) => {
                let apply = format!(
                    "run `quorate access apply {}` to replace the whole policy with your saved edits",
                    path.display()
                );
                return Err(failure.then(&apply));
            }
        },
        Err(failure) => Err(failure),
    };
    // The temporary file is no longer needed.
    _ = fs::remove_file(&path);
    outcome
}

fn open_editor(path: &Path) -> Result<(), Failure> {
    let set = |name| std::env::var(name).ok().filter(|value| !value.trim().is_empty());
    let editor = set("VISUAL").or_else(|| set("EDITOR")).unwrap_or_else(|| "vi".into());
    // The variable may include options, so let the shell parse it.
    let status = process::Command::new("sh").args(["-c", &format!("{editor} \"$1\""), "sh"]).arg(path).status();
    match status {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(Failure::new(
            Exit::Refused,
            format_args!(
                "cannot edit the policy: the editor `{editor}` failed ({status}), so the policy is unchanged; \
                 set VISUAL or EDITOR to a working editor, or use `quorate access apply`"
            ),
        )),
        Err(error) => {
            Err(Failure::new(Exit::Usage, format_args!("cannot start `sh` for the editor `{editor}`: {error}"))
                .next("check that `sh` is in PATH, or use `quorate access apply`"))
        }
    }
}

fn read(file: &Path) -> Result<String, Failure> {
    let read = if file == Path::new("-") { read_text(io::stdin()) } else { fs::File::open(file).and_then(read_text) };
    read.map_err(|error| {
        Failure::new(
            Exit::Usage,
            format_args!(
                "cannot read the policy file {}: {error}; check that it is a readable UTF-8 file",
                file.display()
            ),
        )
    })
}

fn read_text(input: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    input.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("it is larger than {} MiB", FILE_BYTES_MAX >> 20)));
    }
    Ok(text::decode(&bytes)?)
}

async fn set(ensemble: &Ensemble, rules: &str, version: Option<u64>) -> Result<u64, Failure> {
    // The comments of `access show` would become outdated, and would be repeated by the next `access show`.
    let is_generated =
        |line: &str| line.starts_with(IMPLIED) || line.starts_with("# token:") && line.contains(" since ");
    let rules: String = rules.split_inclusive('\n').filter(|line| !is_generated(line)).collect();
    Ok(ensemble.within(ensemble.admin()?.set_access(&rules, version)).await??)
}

async fn applied(ensemble: &Ensemble, version: u64) -> Result<ExitCode, Failure> {
    match ensemble.output {
        Format::Json => output::json(&json!({ "version": version }))?,
        Format::Table => output::line(match ensemble.within(ensemble.admin()?.access()).await??.mode {
            // Scripts compare this line, so its wording must not change.
            AccessMode::On => "the rules hold from now on",
            AccessMode::Trial => "policy applied in trial mode; nothing is denied yet",
            _ => "policy applied; its mode is off, so it is not enforced",
        })?,
    }
    Ok(ExitCode::SUCCESS)
}

impl Can {
    async fn run(self) -> Result<ExitCode, Failure> {
        let Self { who, verb, path, ensemble } = self;
        let reply = ensemble.within(check_access(&ensemble.admin()?, &who, &verb, &path)).await??;
        let is_off = AccessMode::from(reply.mode()) == AccessMode::Off;
        let allowed = reply.allowed || (reply.open && is_off);
        match (ensemble.output, reply.allowed.then_some(reply.rule)) {
            (Format::Json, rule) => output::json(&TokenOutput { allowed, rule })?,
            (Format::Table, Some(rule)) => output::line(format!("yes, by [{rule}]"))?,
            (Format::Table, None) if allowed => output::line("yes, because the policy is off")?,
            (Format::Table, None) => {
                output::line("no")?;
                output::message(format_args!("the access policy does not grant {who} {verb} = [{path:?}]"));
                if reply.open {
                    output::message(
                        "the policy is in trial mode, so the operation is allowed until its mode is \"on\"",
                    );
                }
            }
        }
        Ok(if allowed { ExitCode::SUCCESS } else { ExitCode::from(Exit::NotPermitted.code()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_file_is_read_whole_or_rejected() {
        let utf16: Vec<u8> = "\u{feff}mode = 'on'".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let error = |bytes: &[u8]| read_text(bytes).unwrap_err().to_string();

        assert_eq!(read_text(&utf16[..]).unwrap(), "mode = 'on'");
        assert_eq!(error(b"mode = 'on'\n[caf\xe9]"), "line 2 is not valid UTF-8 text");
        assert_eq!(error(&vec![b'#'; FILE_BYTES_MAX as usize + 1]), "it is larger than 1 MiB");
    }
}

//! `bossctl edit`: opens an object in the user's editor and writes the result back. If the write
//! fails, the edited file is kept.

use std::{env, io::Write, path::Path, process::Command};

use boss_client::WriteOptions;
use boss_proto::{defaults, key::Key, manifest, v1};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, manifests, target, terminal};
use serde_json::Value;

use super::get;

const EDITOR_DEFAULT: &str = "vi";

pub(super) async fn run(args: &args::Edit, session: &Session) -> Result<Exit, Failure> {
    let (kind, name) = target::parse_one(&args.references)?;
    target::reject_namespace(kind, session)?;
    let key = target::key(session, kind, &name);
    let action = format!("cannot edit {key}");
    let failed = |reason: String| Failure::new(Exit::Failed, &*action, reason);
    let mut object = terminal::with_spinner("querying", target::fetch(&key, session)).await?;
    get::ManagedFields::Hidden.filter(&mut object);
    let original = manifest::to_yaml(&object);
    // The object may be a Secret. Temporary files are created readable only by their owner.
    let mut file = tempfile::Builder::new()
        .prefix("bossctl-edit-")
        .suffix(".yaml")
        .tempfile()
        .map_err(|error| failed(error.to_string()))?;
    file.write_all(original.as_bytes()).map_err(|error| failed(error.to_string()))?;
    let path = file.into_temp_path();
    loop {
        open_editor(&path).map_err(failed)?;
        let text = manifests::read_text(&path).map_err(|error| failed(error.to_string()))?;
        let rejection = match parse_edited(&key, &original, &text) {
            Ok(None) => {
                terminal::note("nothing was changed");
                return Ok(Exit::Ok);
            }
            Ok(Some(mut changed)) => {
                // The servers derive legacy fields from the security settings. A user who removes a
                // setting is unlikely to remove the derived field too, so do that here.
                defaults::forget_older_fields(&object, &mut changed, &Value::Null);
                match write(&key, changed, session).await {
                    Ok(()) => return Ok(Exit::Ok),
                    Err(failure) => failure,
                }
            }
            Err(failure) => failure,
        };
        terminal::note(&rejection.to_string());
        if !confirm_retry() {
            let saved_path = path.keep().map_err(|error| failed(error.to_string()))?;
            terminal::note(&format!("your changes were saved to {}", saved_path.display()));
            return Ok(rejection.exit);
        }
    }
}

/// Parses the edited object. Returns `None` if nothing changed.
fn parse_edited(key: &Key, original: &str, text: &str) -> Result<Option<v1::Object>, Failure> {
    if text == original || text.trim().is_empty() {
        return Ok(None);
    }
    let invalid =
        |reason: String| Failure::bad_input(format!("cannot use the edited {key}"), reason);
    boss_gateway::manifests::parse_edited(key, text, bossctl_runtime::discovery::resolve)
        .map(Some)
        .map_err(invalid)
}

async fn write(key: &Key, object: v1::Object, session: &Session) -> Result<(), Failure> {
    let options = WriteOptions { dry_run: false, field_manager: "bossctl-edit".to_owned() };
    let written =
        terminal::with_spinner("writing", Box::pin(session.client.update_with(object, &options)))
            .await;
    written.map_err(|error| Failure::from_client(format!("cannot write {key}"), &error))?;
    terminal::print(&format!("{}/{} edited\n", key.kind.plural(), key.name));
    Ok(())
}

/// Asks whether to edit again. Returns false without a terminal.
fn confirm_retry() -> bool {
    use std::io::{self, BufRead, IsTerminal};
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return false;
    }
    terminal::note("press Enter to edit it again, or type n and Enter to cancel");
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer).is_ok_and(|length| length > 0)
        && !answer.trim().eq_ignore_ascii_case("n")
}

/// Opens the file in the user's editor. `VISUAL` or `EDITOR` may include options, so the editor is
/// run through a shell.
pub(super) fn open_editor(path: &Path) -> Result<(), String> {
    let from_env = |name: &str| env::var(name).ok().filter(|editor| !editor.trim().is_empty());
    let editor = from_env("VISUAL")
        .or_else(|| from_env("EDITOR"))
        .unwrap_or_else(|| EDITOR_DEFAULT.to_owned());
    let status = Command::new("/bin/sh")
        .arg("-c")
        .arg(format!("{editor} \"$1\""))
        .arg("sh")
        .arg(path)
        .status();
    match status {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("the editor {editor:?} exited with {status}")),
        Err(error) => Err(format!("cannot start the editor {editor:?}: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::kind::Kind;

    use super::*;

    #[test]
    fn an_edit_must_not_change_the_identity_of_the_object() {
        let text =
            "apiVersion: boss.dev/v1\nkind: ConfigMap\nmetadata:\n  name: m\n  namespace: a\n";
        let key = Key::new(Kind::ConfigMap, "a", "m");
        assert!(parse_edited(&key, text, text).unwrap().is_none());
        assert!(parse_edited(&key, text, "").unwrap().is_none());
        assert!(parse_edited(&key, text, &format!("{text}data: {{a: b}}\n")).unwrap().is_some());
        for (from, to) in
            [("name: m", "name: n"), ("ConfigMap", "Pod"), ("kind", "kinds"), ("a\n", "a\n---\n")]
        {
            let changed = text.replacen(from, to, 1);
            let changed = if to.ends_with("---\n") { format!("{changed}{text}") } else { changed };
            assert_eq!(
                parse_edited(&key, text, &changed).unwrap_err().exit,
                Exit::BadInput,
                "{changed}"
            );
        }
    }
}

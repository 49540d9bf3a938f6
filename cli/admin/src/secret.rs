//! `bossctl secret`: creates secrets from files and rotates the sealing key. Never prints secret
//! values.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read},
    path::Path,
    time::Duration,
};

use boss_base::{
    files,
    sealing::{self, BadKeys, KeyRing},
    text,
};
use boss_client::PatchOptions;
use boss_proto::{
    key::Key,
    kind::Kind,
    limits::SECRET_BYTES_MAX,
    object::Resource,
    v1::{ObjectMeta, SealingKey, Secret},
};
use bossctl_args::{self as args, Secrets};
use bossctl_runtime::{Exit, Failure, Global, Session, output, terminal};

/// The annotation that asks the leader for the next key.
const ROTATE_ANNOTATION: &str = "boss.dev/rotate";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn run(args: Secrets, global: &Global) -> Result<Exit, Failure> {
    match args {
        Secrets::Create(args) => create(&args, &Session::open(global)?).await,
        Secrets::NewKey { file } => new_key(&file),
        Secrets::RotateKey { wait } => rotate(wait, &Session::open(global)?).await,
    }
}

/// Prepends a new key to the key file. The file is only written if servers could parse the result.
fn new_key(file: &Path) -> Result<Exit, Failure> {
    let action = || format!("cannot add a key to {}", file.display());
    let unusable = |error: BadKeys| Failure::bad_input(action(), error);
    let mut text =
        sealing::new_key_line().map_err(|error| Failure::new(Exit::Failed, action(), error))?;
    if file.exists() {
        KeyRing::load(file).map_err(unusable)?;
        let existing = fs::read_to_string(file)
            .map_err(|error| Failure::new(Exit::Failed, action(), error))?;
        text.push_str(&existing);
    }
    let keys = KeyRing::parse(&text).map_err(unusable)?;
    files::write_atomic(file, text.as_bytes(), files::PRIVATE)
        .map_err(|error| Failure::new(Exit::Failed, action(), error))?;
    let id = keys.ids().next().unwrap_or_default();
    terminal::print(&format!(
        "{} begins with the new key {id}; give it to every server, then: bossctl secret rotate-key\n",
        file.display()
    ));
    Ok(Exit::Ok)
}

async fn create(args: &args::CreateSecret, session: &Session) -> Result<Exit, Failure> {
    let data = values(args)?.into_iter().map(|(key, value)| (key, value.into())).collect();
    let metadata = ObjectMeta {
        name: args.name.clone(),
        namespace: session.namespace.clone(),
        ..ObjectMeta::default()
    };
    let secret =
        Secret { metadata: Some(metadata), r#type: args.kind.clone(), data, ..Secret::default() };
    let patch = serde_json::json!({ "data": serde_json::json!(secret)["data"] });
    let key = Key::new(Kind::Secret, &*session.namespace, &*args.name);
    let write = async {
        match session.client.create(secret.into_object()).await {
            Err(boss_client::Error::AlreadyExists(_)) if args.replace => {
                session.client.patch(&key, &patch, &PatchOptions::default()).await?;
                Ok("configured")
            }
            created => created.map(|_| "created"),
        }
    };
    let written = terminal::with_spinner("writing", Box::pin(write)).await;
    let result =
        written.map_err(|error| Failure::from_client("cannot create the secret", &error))?;
    terminal::print(&format!("secrets/{} {result}\n", output::clean(&args.name)));
    Ok(Exit::Ok)
}

fn values(args: &args::CreateSecret) -> Result<BTreeMap<String, Vec<u8>>, Failure> {
    // A merge patch without values would delete those that the Secret has.
    if args.replace && args.from_file.is_empty() && args.from_stdin.is_none() {
        let problem = "no key is named: add --from-file or --from-stdin";
        return Err(Failure::bad_input("cannot use --replace", problem));
    }
    let invalid = |problem: String| Failure::bad_input("cannot read the values", problem);
    let mut values = BTreeMap::new();
    for (key, path) in args.files() {
        let value = files::read_bounded(&path, SECRET_BYTES_MAX);
        let value = value.map_err(|error| invalid(format!("{}: {error}", path.display())))?;
        if values.insert(key.clone(), value).is_some() {
            return Err(invalid(format!("the key {key:?} is given twice")));
        }
    }
    if let Some(key) = &args.from_stdin {
        let mut value = Vec::new();
        let limit = u64::try_from(SECRET_BYTES_MAX).unwrap_or(u64::MAX) + 1;
        io::stdin()
            .take(limit)
            .read_to_end(&mut value)
            .map_err(|error| invalid(format!("standard input: {error}")))?;
        let mut value = strip_bom(value);
        strip_line_end(&mut value);
        if value.is_empty() {
            let reason = "standard input is empty: the program before it may have failed";
            return Err(invalid(reason.to_owned())
                .with_hint(format!("--from-file {key}=/dev/null for an empty value")));
        }
        if values.insert(key.clone(), value).is_some() {
            return Err(invalid(format!("the key {key:?} is given twice")));
        }
    }
    Ok(values)
}

/// Decodes text that starts with a byte order mark, which PowerShell adds when it pipes to a
/// program.
fn strip_bom(value: Vec<u8>) -> Vec<u8> {
    let has_bom = matches!(value[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0xef, 0xbb, 0xbf, ..]);
    if has_bom { text::normalize(value) } else { value }
}

/// Removes the trailing newline that editors and `echo` add. Only stdin is trimmed; files are used
/// as they are.
fn strip_line_end(value: &mut Vec<u8>) {
    if value.pop_if(|last| *last == b'\n').is_some() {
        value.pop_if(|last| *last == b'\r');
    }
}

/// Requests a key rotation and shows its progress.
async fn rotate(wait: Duration, session: &Session) -> Result<Exit, Failure> {
    let action = "cannot change the sealing key";
    let keys = session.client.api::<SealingKey>("");
    let all = keys.list().await.map_err(|error| Failure::from_client(action, &error))?.items;
    let phase =
        |key: &SealingKey| key.spec.as_ref().map(|spec| spec.phase.clone()).unwrap_or_default();
    let active = all.iter().find(|key| phase(key) == "Active").and_then(|key| key.metadata.clone());
    let Some(old) = active else {
        return Err(Failure::new(
            Exit::Failed,
            action,
            "no key is in use: see bossctl get sealingkeys",
        ));
    };
    let requested_at = output::rfc3339(i64::try_from(session.now() / 1_000).unwrap_or(i64::MAX));
    let patch =
        serde_json::json!({ "metadata": { "annotations": { ROTATE_ANNOTATION: requested_at } } });
    let key = Key::cluster(Kind::SealingKey, &*old.name);
    let patched = session.client.patch(&key, &patch, &PatchOptions::default()).await;
    patched.map_err(|error| Failure::from_client(action, &error))?;
    let watched = tokio::time::timeout(wait, wait_until_retired(session, &old.name)).await;
    match watched {
        Ok(Ok(resealed)) => {
            terminal::print(&format!(
                "{resealed} objects were re-encrypted; only older backups still need the key {}\n",
                old.name
            ));
            Ok(Exit::Ok)
        }
        Ok(Err(failure)) => Err(failure),
        Err(_elapsed) => {
            terminal::note("the rotation is still in progress: see bossctl get sealingkeys");
            Ok(Exit::Failed)
        }
    }
}

/// Waits until the key is retired, and returns the number of re-encrypted objects.
async fn wait_until_retired(session: &Session, name: &str) -> Result<u64, Failure> {
    let keys = session.client.api::<SealingKey>("");
    let mut last_line = String::new();
    loop {
        let key = keys
            .get(name)
            .await
            .map_err(|error| Failure::from_client("cannot follow the change", &error))?;
        let spec = key.spec.unwrap_or_default();
        if spec.phase == "Retired" {
            return Ok(spec.resealed);
        }
        let line = match (&*spec.phase, &*spec.message) {
            (_, message) if !message.is_empty() => format!("waiting: {}", output::clean(message)),
            ("Retiring", _) => {
                format!("{} re-encrypted, {} remaining", spec.resealed, spec.remaining)
            }
            _ => String::new(),
        };
        if line != last_line {
            terminal::note(&line);
            last_line = line;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_key_is_prepended_and_an_invalid_file_is_left_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("sealing.keys");
        let ids = || KeyRing::load(&file).unwrap().ids().map(str::to_owned).collect::<Vec<_>>();
        new_key(&file).unwrap();
        let first = ids();
        new_key(&file).unwrap();
        assert_eq!((ids().len(), &ids()[1..]), (2, &*first));
        fs::write(&file, "something else\n").unwrap();
        assert_eq!(new_key(&file).unwrap_err().exit, Exit::BadInput);
        assert_eq!(fs::read_to_string(&file).unwrap(), "something else\n");
    }

    #[test]
    fn a_replacement_without_values_is_refused() {
        let args = args::CreateSecret {
            name: "db".to_owned(),
            kind: "Opaque".to_owned(),
            from_file: Vec::new(),
            from_stdin: None,
            replace: true,
        };
        assert_eq!(values(&args).err().map(|failure| failure.exit), Some(Exit::BadInput));
    }

    #[test]
    fn a_byte_order_mark_is_stripped() {
        for (input, value) in [
            (&b"\xff\xfea\0b\0"[..], &b"ab"[..]),
            (b"\xfe\xff\0a\0b", b"ab"),
            (b"\xef\xbb\xbfab", b"ab"),
            // A binary key can contain any bytes.
            (b"a\0b\0", b"a\0b\0"),
            (b"\xff\xfea", b"\xff\xfea"),
        ] {
            assert_eq!(strip_bom(input.to_vec()), value, "{input:?}");
        }
    }

    #[test]
    fn one_trailing_lf_or_crlf_is_stripped() {
        for (input, value) in [
            ("a\n", "a"),
            ("a\r\n", "a"),
            ("a", "a"),
            ("a\r", "a\r"),
            ("a\n\n", "a\n"),
            ("", ""),
            ("\r\n", ""),
        ] {
            let mut read = input.as_bytes().to_vec();
            strip_line_end(&mut read);
            assert_eq!(read, value.as_bytes(), "{input:?}");
        }
    }
}

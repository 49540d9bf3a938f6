//! Checks that the documentation mentions only commands and options that `bossctl` has. Nothing is
//! executed.

use std::{fs, path::Path};

use bossctl_args::Cli;
use clap::{Command, CommandFactory, Parser};

/// The README and the pages of the manual, without the decision notes and the generated pages.
fn pages() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut pages = Vec::new();
    collect_files(&root.join("docs"), &mut pages);
    pages.retain(|(path, text)| {
        let is_excluded =
            path.contains("/docs/decisions/") || text.contains("\nGenerated from the code");
        path.ends_with(".md") && !is_excluded
    });
    let readme = fs::read_to_string(root.join("README.md")).expect("the README exists");
    pages.push(("README.md".to_owned(), readme));
    pages
}

/// Returns the example commands of a page, each on one line.
fn examples(page: &str) -> Vec<String> {
    let page = page.replace("\\\n", " ");
    let fenced = page.split("```").skip(1).step_by(2).flat_map(str::lines);
    // Commands follow a workstation prompt, `$ `, or a remote one such as `server-4# `.
    let command_lines = fenced.filter_map(|line| {
        let (prompt, command_lines) = line.trim_start().split_once(' ')?;
        (prompt == "$" || prompt.len() > 1 && prompt.ends_with('#')).then_some(command_lines)
    });
    let command_lines =
        command_lines.filter_map(|line| Some(line[line.find("bossctl ")?..].to_owned()));
    // Skip lines that copy the binary itself.
    command_lines.filter(|command_lines| !command_lines.starts_with("bossctl /")).collect()
}

/// Returns the commands mentioned in inline code, which often lack required arguments.
fn mentioned(page: &str) -> Vec<String> {
    let text: String = page.split("```").step_by(2).collect();
    let spans = text.split('`').skip(1).step_by(2);
    spans
        .filter(|span| span.split_whitespace().next() == Some("bossctl"))
        .map(str::to_owned)
        .collect()
}

/// Splits a line as a shell would, up to the next command, a comment or a redirection.
fn shell_words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut is_quoted = false;
    for c in line.chars() {
        match c {
            '\'' => is_quoted = !is_quoted,
            ' ' if !is_quoted => words.push(std::mem::take(&mut word)),
            ';' if !is_quoted => words.extend([std::mem::take(&mut word), "#".to_owned()]),
            _ => word.push(c),
        }
    }
    words.push(word);
    words
        .into_iter()
        .take_while(|word| !word.starts_with(['#', '>', '|', '&']))
        .filter(|word| !word.is_empty())
        .collect()
}

/// Returns the first word that is neither a subcommand nor an option of the preceding command.
fn first_unknown_word(root: &Command, mention: &str) -> Option<String> {
    let mut command = root;
    let words = mention.split_whitespace().skip(1).take_while(|word| *word != "--");
    for word in words.map(|word| word.trim_matches(['[', ']'])) {
        if let Some(option) = word.strip_prefix("--") {
            let name = option.split('=').next();
            let mut known = command.get_arguments().flat_map(|argument| {
                argument.get_all_aliases().into_iter().flatten().chain(argument.get_long())
            });
            if !known.any(|known| Some(known) == name) {
                return Some(word.to_owned());
            }
        } else if command.has_subcommands() {
            let subcommands: Option<Vec<&Command>> =
                word.split('|').map(|name| command.find_subcommand(name)).collect();
            match subcommands.as_deref() {
                Some([.., last]) => command = last,
                _ => return Some(word.to_owned()),
            }
        }
    }
    None
}

#[test]
fn every_documented_example_parses() {
    let mut count = 0;
    for (name, page) in pages() {
        for example in examples(&page) {
            count += 1;
            if let Err(error) = Cli::try_parse_from(shell_words(&example)) {
                panic!("{name}: {example}\n{error}");
            }
        }
    }
    assert!(count > 40, "only {count} were found");
}

#[test]
fn every_mentioned_command_and_option_exists() {
    let mut root = Cli::command();
    root.build();
    let mut count = 0;
    for (name, page) in pages() {
        for mentioned in mentioned(&page) {
            count += 1;
            assert_eq!(first_unknown_word(&root, &mentioned), None, "{name}: `{mentioned}`");
        }
    }
    assert!(count > 60, "only {count} were found");
    assert_eq!(
        first_unknown_word(&root, "bossctl cluster status --wide").as_deref(),
        Some("--wide")
    );
    assert_eq!(first_unknown_word(&root, "bossctl cluster stats").as_deref(), Some("stats"));
}

/// Collects the path and the text of every file below a directory.
fn collect_files(dir: &Path, found: &mut Vec<(String, String)>) {
    for entry in fs::read_dir(dir).expect("the source directory exists") {
        let path = entry.expect("the directory is readable").path();
        if path.is_dir() {
            collect_files(&path, found);
        } else if let Ok(text) = fs::read_to_string(&path) {
            found.push((path.display().to_string(), text));
        }
    }
}

#[test]
fn every_command_suggested_in_a_message_exists() {
    let mut root = Cli::command();
    root.build();
    let mut texts = Vec::new();
    for program in ["cli", "client", "server", "node"] {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(program);
        collect_files(&dir.join("src"), &mut texts);
        for entry in fs::read_dir(&dir).unwrap() {
            let nested = entry.unwrap().path().join("src");
            if nested.is_dir() {
                collect_files(&nested, &mut texts);
            }
        }
    }
    let mut count = 0;
    for (file, text) in &texts {
        for (index, _) in text.match_indices("bossctl ") {
            let rest = &text[index..];
            let end =
                rest.find(['"', '`', ',', ';', ':', ')', '\n', '\\', '{']).unwrap_or(rest.len());
            let suggested = rest[..end].trim_end();
            let first = suggested.split_whitespace().nth(1).unwrap_or_default();
            // Skip phrases such as "bossctl that made it", which refer to the binary.
            if root.find_subcommand(first).is_some() {
                count += 1;
                assert_eq!(first_unknown_word(&root, suggested), None, "{file}: {suggested}");
            }
        }
    }
    assert!(count > 60, "only {count} were found");
}

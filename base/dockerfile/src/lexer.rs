//! Splits a Dockerfile into instructions: parser directives, comments, continuation lines and heredocs.

use crate::{
    Error,
    error::summary,
    instruction::{Heredoc, Instruction, Keyword},
};

/// Returns the escape character and the instructions.
pub(crate) fn read(text: &str) -> Result<(char, Vec<Instruction>), Error> {
    let text = text.trim_start_matches('\u{feff}');
    if text.contains('\0') || (text.contains('\r') && !text.contains('\n')) {
        return Err(
            "not a text file: save the Dockerfile as UTF-8, with LF or CRLF line endings".into()
        );
    }
    let escape = directives(text)?;
    let mut lines = (1..).zip(text.lines().map(|line| line.trim_end_matches('\r')));
    let mut instructions = Vec::new();
    while let Some((number, first)) = lines.find(|(_, line)| has_content(line)) {
        let mut following = lines.by_ref().map(|(_, line)| line);
        let joined = join(first, &mut following, escape);
        if joined.trim().is_empty() {
            continue;
        }
        let located = |error: Error| error.at(number);
        let mut instruction = Instruction::parse(number, joined.trim(), escape).map_err(located)?;
        if takes_heredocs(&instruction, escape).map_err(located)? {
            for mut heredoc in heredoc_markers(&joined) {
                read_body(&mut heredoc, &mut following).map_err(located)?;
                instruction.heredocs.push(heredoc);
            }
        }
        instructions.push(instruction);
    }
    Ok((escape, instructions))
}

fn directives(text: &str) -> Result<char, Error> {
    let mut escape = '\\';
    for (number, line) in (1..).zip(text.lines()) {
        let directive = line.trim().strip_prefix('#').and_then(|rest| rest.split_once('='));
        let Some((name, value)) = directive else { break };
        match (&*name.trim().to_ascii_lowercase(), value.trim()) {
            ("escape", "`") => escape = '`',
            ("escape", "\\") | ("check", _) => {}
            ("escape", other) => {
                return Err(Error::invalid("escape character", other, "\\ or `").at(number));
            }
            ("syntax", image) if image.contains("docker/dockerfile") => {}
            ("syntax", other) => {
                return Err(Error::invalid(
                    "syntax",
                    other,
                    "docker/dockerfile; other front ends are not supported",
                )
                .at(number));
            }
            _ => break,
        }
    }
    Ok(escape)
}

fn has_content(line: &str) -> bool {
    line.trim_start().chars().next().is_some_and(|first| first != '#')
}

fn join<'t>(
    mut line: &'t str,
    following: &mut impl Iterator<Item = &'t str>,
    escape: char,
) -> String {
    let mut joined = String::new();
    while let Some(start) = line.trim_end_matches([' ', '\t']).strip_suffix(escape)
        && !start.ends_with(escape)
    {
        joined += start;
        line = following.find(|line| has_content(line)).unwrap_or_default();
    }
    joined + line
}

fn takes_heredocs(instruction: &Instruction, escape: char) -> Result<bool, Error> {
    let takes = |instruction: &Instruction| {
        matches!(instruction.keyword, Keyword::Run | Keyword::Copy | Keyword::Add)
            && !instruction.is_json
    };
    match (instruction.keyword, instruction.args.first()) {
        (Keyword::Onbuild, Some(trigger)) => Ok(takes(&Instruction::parse(0, trigger, escape)?)),
        _ => Ok(takes(instruction)),
    }
}

fn heredoc_markers(line: &str) -> Vec<Heredoc> {
    let mut markers = Vec::new();
    let mut words = words(line, '\\');
    // In `$(( 1 << 2 ))`, the operator is a shift.
    let mut is_arithmetic = false;
    while let Some(word) = words.next() {
        is_arithmetic = (is_arithmetic || word.contains("$((")) && !word.contains("))");
        if is_arithmetic {
            continue;
        }
        let name = if word == "<<" { words.next().unwrap_or_default() } else { "" };
        markers.extend(heredoc_marker(&format!("{word}{name}")));
    }
    markers
}

/// Parses text that consists of one marker, such as `<<-"EOF"`.
pub(crate) fn heredoc_marker(text: &str) -> Option<Heredoc> {
    let rest = text.trim_start_matches(|digit: char| digit.is_ascii_digit()).strip_prefix("<<")?;
    let strips_tabs = rest.starts_with('-');
    let (word, after) = split_word(rest[usize::from(strips_tabs)..].trim_start(), '\\');
    let name = unquote(word, '\\');
    let expands = !word.contains(['"', '\'']);
    (after.is_empty() && !name.is_empty() && !word.contains('<')).then_some(Heredoc {
        name,
        body: String::new(),
        expands,
        strips_tabs,
    })
}

fn read_body<'t>(heredoc: &mut Heredoc, lines: impl Iterator<Item = &'t str>) -> Result<(), Error> {
    for line in lines {
        let line = if heredoc.strips_tabs { line.trim_start_matches('\t') } else { line };
        if line == heredoc.name {
            return Ok(());
        }
        heredoc.body.extend([line, "\n"]);
    }
    Err(format!(
        "unterminated heredoc: end it with a line that has only {:?}",
        summary(&heredoc.name)
    )
    .into())
}

/// The characters that are neither quotes nor escapes, with their offsets and whether they are quoted.
fn literals(text: &str, escape: char) -> impl Iterator<Item = (usize, char, bool)> {
    let mut quote = None;
    let mut is_escaped = false;
    text.char_indices().filter_map(move |(offset, character)| {
        match character {
            _ if std::mem::take(&mut is_escaped) => return Some((offset, character, true)),
            _ if character == escape && quote != Some('\'') => is_escaped = true,
            _ if quote == Some(character) => quote = None,
            '"' | '\'' if quote.is_none() => quote = Some(character),
            _ => return Some((offset, character, quote.is_some())),
        }
        None
    })
}

/// Splits at the first unquoted white space.
pub(crate) fn split_word(text: &str, escape: char) -> (&str, &str) {
    let space =
        literals(text, escape).find(|(_, character, quoted)| character.is_whitespace() && !quoted);
    let (word, rest) = text.split_at(space.map_or(text.len(), |(offset, ..)| offset));
    (word, rest.trim_start())
}

/// The words of `text`, with their quotes and escapes.
pub(crate) fn words(text: &str, escape: char) -> impl Iterator<Item = &str> {
    let first = split_word(text.trim_start(), escape);
    std::iter::successors(Some(first), move |(_, rest)| Some(split_word(rest, escape)))
        .map(|(word, _)| word)
        .take_while(|word| !word.is_empty())
}

pub(crate) fn unquote(word: &str, escape: char) -> String {
    literals(word, escape).map(|(_, character, _)| character).collect()
}

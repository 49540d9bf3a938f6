//! The syntax of one instruction: its keyword, flags and unexpanded arguments.

use serde_json::Value;

use crate::{
    Error,
    error::summary,
    lexer::{split_word, unquote, words},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keyword {
    Add,
    Arg,
    Cmd,
    Copy,
    Entrypoint,
    Env,
    Expose,
    From,
    Healthcheck,
    Label,
    Maintainer,
    Onbuild,
    Run,
    Shell,
    Stopsignal,
    User,
    Volume,
    Workdir,
}

/// Each keyword with its name and usage.
const KEYWORDS: [(Keyword, &str, &str); 18] = [
    (Keyword::Add, "ADD", "SOURCE... DESTINATION"),
    (Keyword::Arg, "ARG", "NAME[=DEFAULT]..."),
    (Keyword::Cmd, "CMD", "COMMAND"),
    (Keyword::Copy, "COPY", "SOURCE... DESTINATION"),
    (Keyword::Entrypoint, "ENTRYPOINT", "COMMAND"),
    (Keyword::Env, "ENV", "NAME=VALUE..., with quotes around values that have spaces"),
    (Keyword::Expose, "EXPOSE", "PORT[/PROTOCOL]..."),
    (Keyword::From, "FROM", "IMAGE [AS NAME]"),
    (Keyword::Healthcheck, "HEALTHCHECK", "CMD COMMAND, or HEALTHCHECK NONE"),
    (Keyword::Label, "LABEL", "NAME=VALUE..., with quotes around values that have spaces"),
    (Keyword::Maintainer, "MAINTAINER", "NAME"),
    (Keyword::Onbuild, "ONBUILD", "INSTRUCTION, other than FROM, MAINTAINER and ONBUILD"),
    (Keyword::Run, "RUN", "COMMAND"),
    (Keyword::Shell, "SHELL", "[\"PROGRAM\", \"ARGUMENT\"...]"),
    (Keyword::Stopsignal, "STOPSIGNAL", "SIGNAL"),
    (Keyword::User, "USER", "USER[:GROUP]"),
    (Keyword::Volume, "VOLUME", "PATH..."),
    (Keyword::Workdir, "WORKDIR", "PATH"),
];

impl Keyword {
    fn parse(word: &str) -> Result<Self, Error> {
        let row = KEYWORDS.iter().find(|(_, name, _)| name.eq_ignore_ascii_case(word));
        row.map(|(keyword, ..)| *keyword).ok_or_else(|| {
            let advice =
                "check the spelling, and whether the previous line must end with a backslash";
            format!("unknown instruction {:?}: {advice}", summary(word)).into()
        })
    }

    fn usage(self) -> Error {
        let (_, name, usage) =
            KEYWORDS.iter().find(|(keyword, ..)| *keyword == self).expect("all are listed");
        format!("invalid arguments: use {name} {usage}").into()
    }

    fn flags(self) -> &'static [&'static str] {
        match self {
            Self::Add => {
                &["chown", "chmod", "link", "exclude", "checksum", "unpack", "keep-git-dir"]
            }
            Self::Copy => &["from", "chown", "chmod", "link", "exclude", "parents"],
            Self::From => &["platform"],
            Self::Healthcheck => {
                &["interval", "timeout", "start-period", "start-interval", "retries"]
            }
            Self::Run => &["mount", "network", "security"],
            _ => &[],
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Heredoc {
    pub(crate) name: String,
    pub(crate) body: String,
    /// Whether the name is unquoted.
    pub(crate) expands: bool,
    pub(crate) strips_tabs: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct Instruction {
    pub(crate) line: u32,
    /// The instruction with its continuation lines joined, and without heredocs.
    pub(crate) text: String,
    pub(crate) keyword: Keyword,
    pub(crate) flags: Vec<(String, Option<String>)>,
    /// For `ENV` and `LABEL`, names and values alternate. A command in shell form is one argument.
    pub(crate) args: Vec<String>,
    pub(crate) is_json: bool,
    pub(crate) heredocs: Vec<Heredoc>,
}

impl Instruction {
    pub(crate) fn parse(line: u32, text: &str, escape: char) -> Result<Self, Error> {
        let (word, mut rest) = split_at_space(text);
        let mut instruction = Self {
            line,
            text: text.to_owned(),
            keyword: Keyword::parse(word)?,
            flags: Vec::new(),
            args: Vec::new(),
            is_json: false,
            heredocs: Vec::new(),
        };
        while let Some(flagged) = rest.strip_prefix("--") {
            let (flag, after) = split_word(flagged, escape);
            rest = after;
            if flag.is_empty() {
                break;
            }
            let flag = unquote(flag, escape);
            let (name, value) = split_assignment(&flag);
            instruction.flags.push((name.to_owned(), value.map(str::to_owned)));
        }
        instruction.parse_args(rest, escape)?;
        Ok(instruction)
    }

    fn parse_args(&mut self, mut text: &str, escape: char) -> Result<(), Error> {
        use Keyword::{
            Add, Arg, Cmd, Copy, Entrypoint, Env, Expose, From, Healthcheck, Label, Run, Shell,
            Volume,
        };
        if self.keyword == Healthcheck && !text.is_empty() {
            let (kind, command) = split_at_space(text);
            self.args.push(kind.to_ascii_uppercase());
            text = command;
        }
        if matches!(
            self.keyword,
            Add | Cmd | Copy | Entrypoint | Healthcheck | Run | Shell | Volume
        ) && let Ok(array @ Value::Array(_)) = serde_json::from_str(text)
        {
            let strings: Vec<String> = serde_json::from_value(array)
                .map_err(|_| "put double quotes around every element of the array")?;
            self.args.extend(strings);
            self.is_json = true;
            return Ok(());
        }
        let args = match self.keyword {
            _ if text.is_empty() => Vec::new(),
            Add | Copy | Expose | From | Volume => text.split_ascii_whitespace().collect(),
            Arg => words(text, escape).collect(),
            Env | Label => pairs(text, escape).ok_or_else(|| self.keyword.usage())?,
            _ => vec![text],
        };
        self.args.extend(args.into_iter().map(str::to_owned));
        Ok(())
    }

    /// Checks the flags and the number of arguments.
    pub(crate) fn validate(&self) -> Result<(), Error> {
        self.flags
            .iter()
            .try_for_each(|(name, value)| self.validate_flag(name, value.is_some()))?;
        let is_valid = match (self.keyword, &self.args[..]) {
            (Keyword::Cmd | Keyword::Entrypoint, _) => true,
            (_, []) => false,
            (Keyword::Add | Keyword::Copy, args) => args.len() > 1,
            (Keyword::Arg, args) => !args.iter().any(|arg| arg.starts_with('=')),
            (Keyword::Env | Keyword::Label, args) => !args.iter().step_by(2).any(String::is_empty),
            (Keyword::From, [_, word, _]) => word.eq_ignore_ascii_case("as"),
            (Keyword::From, args) => args.len() == 1,
            (Keyword::Healthcheck, [kind]) => kind == "NONE",
            (Keyword::Healthcheck, [kind, ..]) => kind == "CMD",
            (Keyword::Onbuild, [trigger]) => {
                let keyword = Keyword::parse(split_at_space(trigger).0)?;
                !matches!(keyword, Keyword::From | Keyword::Maintainer | Keyword::Onbuild)
            }
            (Keyword::Shell, _) => self.is_json,
            _ => true,
        };
        if is_valid { Ok(()) } else { Err(self.keyword.usage()) }
    }

    fn validate_flag(&self, name: &str, has_value: bool) -> Result<(), Error> {
        let known = self.keyword.flags();
        if !known.contains(&name) {
            let advice = if known.is_empty() {
                "remove it".to_owned()
            } else {
                format!("use --{}", known.join(", --"))
            };
            return Err(format!("unsupported flag --{}: {advice}", summary(name)).into());
        }
        if !has_value && !["link", "parents", "unpack", "keep-git-dir"].contains(&name) {
            return Err(format!("--{name} needs a value: use --{name}=VALUE").into());
        }
        if !["mount", "exclude"].contains(&name) && self.flag_values(name).count() > 1 {
            return Err(format!("--{name} is given twice: remove one").into());
        }
        Ok(())
    }

    pub(crate) fn flag_values(&self, name: &str) -> impl Iterator<Item = &str> {
        let named = self.flags.iter().filter(move |(flag, _)| flag == name);
        named.map(|(_, value)| value.as_deref().unwrap_or("true"))
    }

    /// The value of a flag, or an empty string.
    pub(crate) fn flag(&self, name: &str) -> &str {
        self.flag_values(name).next().unwrap_or_default()
    }

    /// Whether the builder has variables to expand. Those in a command are left to its shell.
    pub(crate) fn has_variables(&self) -> bool {
        if self.keyword == Keyword::Run {
            return self.flag_values("mount").any(|mount| mount.contains('$'));
        }
        self.text.contains('$') || self.heredocs.iter().any(|heredoc| heredoc.body.contains('$'))
    }

    /// The only argument, followed by the heredocs as a shell reads them.
    pub(crate) fn with_heredocs(&self) -> String {
        let bodies = self.heredocs.iter().flat_map(|heredoc| ["\n", &heredoc.body, &heredoc.name]);
        self.args.iter().map(String::as_str).chain(bodies).collect()
    }
}

fn split_at_space(text: &str) -> (&str, &str) {
    let (first, rest) =
        text.split_once(|character: char| character.is_ascii_whitespace()).unwrap_or((text, ""));
    (first, rest.trim_start())
}

/// Splits `NAME[=VALUE]`.
pub(crate) fn split_assignment(text: &str) -> (&str, Option<&str>) {
    text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value)))
}

/// Parses `NAME=VALUE...`, or the older `NAME VALUE`.
fn pairs(text: &str, escape: char) -> Option<Vec<&str>> {
    if !split_word(text, escape).0.contains('=') {
        let (name, value) = split_at_space(text);
        return (!value.is_empty()).then(|| vec![name, value]);
    }
    let pairs = words(text, escape).map(|word| word.split_once('=').map(<[&str; 2]>::from));
    Some(pairs.collect::<Option<Vec<_>>>()?.into_flattened())
}

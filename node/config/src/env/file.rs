//! Reads `emqx.env`, which EMQX runs in a shell. Understands assignments with quotes, `$NAME`,
//! `${NAME}` and `${NAME:-default}`. Anything else is an error, because a skipped line could hide a
//! restriction.

use std::collections::BTreeMap;

const NEEDS_SHELL: &str = "this needs a shell to be understood; write NAME=value or NAME='value'";
const UNSET: &str = "this uses a variable that is not set here; set it, or write NAME='value'";
const TOO_LONG: &str = "the values in this file have more than 4 MB";
const BYTES_MAX: usize = 4 << 20;

type Failure = &'static str;

/// Returns the variables that `text` assigns. A value that depends on an unset variable is an error
/// if `is_needed` holds for its name, and is skipped otherwise.
///
/// # Errors
/// The line, and a message that quotes nothing from it.
pub(super) fn read(
    text: &str,
    inherited: &[(String, String)],
    is_needed: impl Fn(&str) -> bool,
) -> Result<BTreeMap<String, String>, (u32, Failure)> {
    let text = &text.replace("\r\n", "\n");
    let mut shell =
        Shell { rest: text, inherited, assigned: BTreeMap::new(), bytes: 0, lacks_value: false };
    loop {
        shell.rest = shell.rest.trim_start();
        let start = text.len() - shell.rest.len();
        if shell.rest.is_empty() {
            return Ok(shell.assigned);
        } else if shell.take("#") {
            shell.rest = shell.rest.split_once('\n').map_or("", |(_, rest)| rest);
        } else if let Err(failure) = shell.assignment(&is_needed) {
            let line = text[..start].matches('\n').count() + 1;
            return Err((u32::try_from(line).unwrap_or(u32::MAX), failure));
        }
    }
}

struct Shell<'a> {
    rest: &'a str,
    inherited: &'a [(String, String)],
    assigned: BTreeMap<String, String>,
    /// The size of all substituted values so far.
    bytes: usize,
    /// Whether the current value refers to an unset variable.
    lacks_value: bool,
}

impl<'a> Shell<'a> {
    fn take(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    fn take_char(&mut self) -> Option<char> {
        let next = self.rest.chars().next()?;
        self.rest = &self.rest[next.len_utf8()..];
        Some(next)
    }

    fn take_until(&mut self, end: char) -> Result<&'a str, Failure> {
        let (text, rest) = self.rest.split_once(end).ok_or(NEEDS_SHELL)?;
        self.rest = rest;
        Ok(text)
    }

    fn name(&mut self) -> Result<&'a str, Failure> {
        let rest = self.rest.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_');
        let name = &self.rest[..self.rest.len() - rest.len()];
        self.rest = rest;
        if name.is_empty() { Err(NEEDS_SHELL) } else { Ok(name) }
    }

    fn assignment(&mut self, is_needed: impl Fn(&str) -> bool) -> Result<(), Failure> {
        if self.take("export ") {
            self.rest = self.rest.trim_start_matches(' ');
        }
        let name = self.name()?;
        if !self.take("=") {
            return Err(NEEDS_SHELL);
        }
        let value = self.value()?;
        if !std::mem::take(&mut self.lacks_value) {
            self.assigned.insert(name.to_owned(), value);
        } else if is_needed(name) {
            return Err(UNSET);
        }
        Ok(())
    }

    /// Reads up to the first space outside quotes.
    fn value(&mut self) -> Result<String, Failure> {
        let (mut value, mut is_quoted) = (String::new(), false);
        loop {
            match (self.take_char(), is_quoted) {
                (None | Some(' ' | '\t' | '\n'), false) => return Ok(value),
                (None | Some('`'), _) | (Some(';' | '&' | '|' | '<' | '>' | '(' | ')'), false) => {
                    return Err(NEEDS_SHELL);
                }
                (Some('"'), _) => is_quoted = !is_quoted,
                (Some('\''), false) => value += self.take_until('\'')?,
                (Some('$'), _) => value += &self.substitution()?,
                (Some('\\'), _) => match self.take_char().ok_or(NEEDS_SHELL)? {
                    '\n' => {}
                    next if !is_quoted || "$`\"\\".contains(next) => value.push(next),
                    next => value.extend(['\\', next]),
                },
                (Some(other), _) => value.push(other),
            }
        }
    }

    /// Reads what follows a `$`.
    fn substitution(&mut self) -> Result<String, Failure> {
        let has_braces = self.take("{");
        let name = self.name()?;
        let inherited = || self.inherited.iter().find(|it| it.0 == name).map(|it| &it.1);
        let set = self.assigned.get(name).or_else(inherited).cloned();
        let value = match if has_braces { self.take_until('}')? } else { "" } {
            // EMQX's start script sets this one, and paths understand it.
            "" if name == "EMQX_ETC_DIR" => set.or_else(|| Some("${EMQX_ETC_DIR}".into())),
            "" => set,
            rest => {
                let default = rest.strip_prefix(":-").ok_or(NEEDS_SHELL)?;
                if default.contains(['$', '`', '"', '\'', '\\']) {
                    return Err(NEEDS_SHELL);
                }
                set.filter(|it| !it.is_empty()).or_else(|| Some(default.into()))
            }
        };
        self.lacks_value |= value.is_none();
        let value = value.unwrap_or_default();
        self.bytes += value.len();
        if self.bytes > BYTES_MAX { Err(TOO_LONG) } else { Ok(value) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value_of_a(text: &str) -> Result<String, (u32, Failure)> {
        let inherited = [("SET".to_owned(), "set".to_owned())];
        read(text, &inherited, |name| name == "A").map(|all| all["A"].clone())
    }

    #[test]
    fn assignments_have_the_value_that_a_shell_gives_them() {
        for (text, expected) in [
            ("# A=no\nA=a#b # why\r\n", "a#b"),
            ("export A='[{x = \"${y}\"},\n]'", "[{x = \"${y}\"},\n]"),
            (r#"A="a \"b\" \$c \n"\ d"#, r#"a "b" $c \n d"#),
            ("A=\"${A:-hardened}\"", "hardened"),
            ("B=$SET-\nC=$UNSET\nA=${B}${SET:-no}", "set-set"),
            ("A=1\nA=$EMQX_ETC_DIR/acl.conf", "${EMQX_ETC_DIR}/acl.conf"),
        ] {
            assert_eq!(value_of_a(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn anything_else_is_an_error_with_its_line() {
        for line in [". more.env", "A=$(cat x)", "A=`id`", "A='x", "A=\"x", "A=x y", "A=${B:=x}"] {
            assert_eq!(value_of_a(&format!("B=1\n{line}")), Err((2, NEEDS_SHELL)), "{line}");
        }
        assert_eq!(value_of_a("B=$UNSET\nA=$B"), Err((2, UNSET)));
        let doubling = format!("A=x\n{}", "A=$A$A\n".repeat(64));
        assert_eq!(value_of_a(&doubling).unwrap_err().1, TOO_LONG);
    }
}

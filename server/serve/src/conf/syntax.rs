//! The syntax of `nats.conf`: JSON with optional quotes, commas and outer braces, and with comments,
//! variables and includes. Upstream: `conf/lex.go` and `conf/parse.go`.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;

use jetwake_net::internals::text::read_file_lossy;

use crate::error::ServeError;
use crate::secrets::is_bcrypt;

/// Maximum nesting of blocks, lists and includes.
const MAX_DEPTH: usize = 32;
/// Maximum values in a configuration, with variables and includes expanded.
const MAX_VALUES: usize = 1_000_000;
/// Maximum includes in a configuration.
const MAX_INCLUDES: usize = 100_000;
/// Maximum bytes of a configuration, with each file counted as often as it is included.
const MAX_BYTES: u64 = 64 << 20;

#[derive(Clone, Debug)]
pub(super) enum Kind {
    /// A string, number or boolean.
    Text(Rc<str>),
    List(Rc<[Value]>),
    Block(Rc<[(Key, Value)]>),
}

#[derive(Clone, Debug)]
pub(super) struct Key {
    pub(super) name: String,
    /// Whether a variable refers to the key, which then need not be a setting.
    pub(super) is_variable: Cell<bool>,
}

/// A value, with the place of its key.
#[derive(Clone, Debug)]
pub(super) struct Value {
    pub(super) kind: Kind,
    pub(super) is_quoted: bool,
    path: Rc<Path>,
    line: usize,
    /// The number of values that it consists of.
    size: usize,
}

impl Value {
    pub(super) fn place(&self) -> String {
        format!("{}:{}", self.path.display(), self.line)
    }

    pub(super) fn error(&self, why: impl ToString) -> ServeError {
        ServeError::File { path: self.path.to_path_buf(), line: self.line, why: why.to_string() }
    }
}

/// Reads a file as one block.
pub(super) fn read(path: &Path) -> Result<Value, ServeError> {
    let text = read_file_lossy(path, MAX_BYTES);
    parse(path, &text.map_err(ServeError::io(format!("read {}", path.display())))?)
}

pub(super) fn parse(path: &Path, text: &str) -> Result<Value, ServeError> {
    let bytes = text.len() as u64;
    let mut shared = Scopes { blocks: vec![Vec::new()], values: 0, includes: 0, bytes };
    let mut parser =
        Parser { path: path.into(), rest: text, line: 1, depth: 0, outer: 0, scopes: &mut shared };
    parser.file()?;
    let kind = Kind::Block(shared.blocks.concat().into());
    Ok(Value { kind, is_quoted: false, path: path.into(), line: 1, size: shared.values })
}

/// The state that a file shares with those that it includes.
struct Scopes {
    /// The open blocks, outermost first.
    blocks: Vec<Vec<(Key, Value)>>,
    values: usize,
    includes: usize,
    bytes: u64,
}

struct Parser<'a> {
    path: Rc<Path>,
    rest: &'a str,
    line: usize,
    depth: usize,
    /// The number of open blocks that belong to another text.
    outer: usize,
    scopes: &'a mut Scopes,
}

impl<'a> Parser<'a> {
    fn error(&self, why: impl ToString) -> ServeError {
        ServeError::File { path: self.path.to_path_buf(), line: self.line, why: why.to_string() }
    }

    fn take_while(&mut self, keep: impl Fn(char) -> bool) -> &'a str {
        let (taken, rest) =
            self.rest.split_at(self.rest.find(|it| !keep(it)).unwrap_or(self.rest.len()));
        let lone_returns = taken.matches('\r').count() - taken.matches("\r\n").count();
        (self.rest, self.line) = (rest, self.line + taken.matches('\n').count() + lone_returns);
        taken
    }

    fn eat(&mut self, expected: &[char]) -> bool {
        self.rest.strip_prefix(expected).map(|rest| self.rest = rest).is_some()
    }

    /// Skips white space, comments and these separators.
    fn skip(&mut self, separators: &str) {
        loop {
            self.take_while(|it| it.is_whitespace() || separators.contains(it));
            if !self.rest.starts_with('#') && !self.rest.starts_with("//") {
                return;
            }
            self.take_while(|it| it != '\n' && it != '\r');
        }
    }

    fn file(&mut self) -> Result<(), ServeError> {
        self.skip("");
        if self.eat(&['{']) {
            self.entries(true)?;
        }
        self.entries(false)
    }

    /// Adds entries to the innermost block, up to its brace or the end of the file.
    fn entries(&mut self, has_brace: bool) -> Result<(), ServeError> {
        let opened = self.line;
        loop {
            self.skip(",;");
            // nats-server also accepts a brace at the end of a file that did not begin with one.
            let ends_file = matches!(self.rest.trim_end(), "" | "}");
            if has_brace && self.eat(&['}']) || !has_brace && ends_file {
                return Ok(());
            }
            if self.rest.is_empty() {
                return Err(self.error(format!("expected }} for the block of line {opened}")));
            }
            let line = self.line;
            let before = self.rest;
            let name = self.text("=:{[")?.ok_or_else(|| self.error("expected a key"))?;
            if before[..before.len() - self.rest.len()].contains('\\') {
                return Err(self.error("found a \\ in a key, which has no escapes"));
            }
            self.take_while(|it| it == ' ' || it == '\t');
            let has_separator = self.eat(&['=', ':']);
            self.take_while(|it| it == ' ' || it == '\t');
            // Only a block or a list may begin on a later line, so that a key without a value cannot
            // take the next key for one.
            let value_line = self.line;
            self.skip("");
            if self.line != value_line && !self.rest.starts_with(['{', '[']) {
                self.line = line;
                return Err(self.error("expected a value after the key"));
            }
            let value = Value { line, ..self.value()? };
            match &value.kind {
                Kind::Text(file) if name.eq_ignore_ascii_case("include") && !has_separator => {
                    self.include(file)?
                }
                _ => {
                    let entry = (Key { name, is_variable: Cell::new(false) }, value);
                    self.scopes
                        .blocks
                        .last_mut()
                        .into_iter()
                        .for_each(|block| block.push(entry.clone()));
                }
            }
        }
    }

    fn include(&mut self, file: &str) -> Result<(), ServeError> {
        self.scopes.includes += 1;
        if self.depth + 1 >= MAX_DEPTH || self.scopes.includes > MAX_INCLUDES {
            return Err(self.error("too many includes: does a file include itself?"));
        }
        let path = self.path.parent().unwrap_or(Path::new("")).join(file);
        let text = read_file_lossy(&path, MAX_BYTES)
            .map_err(|why| self.error(format!("cannot read {}: {why}", path.display())))?;
        self.scopes.bytes += text.len() as u64;
        if self.scopes.bytes > MAX_BYTES {
            let most = MAX_BYTES >> 20;
            return Err(self.error(format!("expected at most {most} MiB, with all includes")));
        }
        let outer = self.scopes.blocks.len();
        self.scopes.blocks.push(Vec::new());
        Parser {
            outer,
            path: path.into(),
            rest: &text,
            line: 1,
            depth: self.depth + 1,
            scopes: self.scopes,
        }
        .file()?;
        let entries = self.scopes.blocks.pop().unwrap_or_default();
        self.scopes.blocks[outer - 1].extend(entries);
        Ok(())
    }

    fn value(&mut self) -> Result<Value, ServeError> {
        let (line, before) = (self.line, self.scopes.values);
        let is_quoted = self.rest.starts_with(['"', '\'']);
        self.depth += 1;
        self.scopes.values += 1;
        if self.depth > MAX_DEPTH || before > MAX_VALUES {
            return Err(
                self.error(format!("expected at most {MAX_DEPTH} levels and {MAX_VALUES} values"))
            );
        }
        let kind = if self.eat(&['{']) {
            self.scopes.blocks.push(Vec::new());
            self.entries(true)?;
            Kind::Block(self.scopes.blocks.pop().unwrap_or_default().into())
        } else if self.eat(&['[']) {
            let mut items = Vec::new();
            self.skip(",");
            while !self.eat(&[']']) {
                if self.rest.is_empty() {
                    return Err(self.error(format!("expected ] for the list of line {line}")));
                }
                items.push(self.value()?);
                let line = self.line;
                self.skip("");
                if self.line == line && !self.rest.starts_with([',', ']']) && !self.rest.is_empty()
                {
                    return Err(self
                        .error("expected a comma between items; put text with a space in quotes"));
                }
                self.skip(",");
            }
            Kind::List(items.into())
        } else {
            let before = self.rest;
            let text = self.text("")?.ok_or_else(|| self.error("expected a value"))?;
            let raw = &before[..before.len() - self.rest.len()];
            let is_variable = raw.starts_with('$') && !raw.contains('\\') && !is_bcrypt(raw);
            if is_variable { self.variable(&text[1..])? } else { Kind::Text(text.into()) }
        };
        self.depth -= 1;
        Ok(Value {
            kind,
            is_quoted,
            path: Rc::clone(&self.path),
            line,
            size: self.scopes.values - before,
        })
    }

    /// The value of an earlier key in an enclosing block, or else of an environment variable. The keys
    /// of an including file come last, because nats-server does not see them.
    fn variable(&mut self, name: &str) -> Result<Kind, ServeError> {
        let text = std::env::var(name).ok();
        let blocks = &self.scopes.blocks[if text.is_some() { self.outer } else { 0 }..];
        let found = blocks.iter().rev().find_map(|block| {
            let named = block.iter().filter(|(key, _)| key.name == name);
            named.fold(None, |_, (key, value)| {
                key.is_variable.set(true);
                Some(value)
            })
        });
        if let Some(value) = found {
            self.scopes.values += value.size;
            return Ok(value.kind.clone());
        }
        let text = text.ok_or_else(|| {
            self.error(
                "found a variable that is not defined; put text that begins with $ in quotes",
            )
        })?;
        let (path, line, depth, outer) =
            (Rc::clone(&self.path), self.line, self.depth, self.scopes.blocks.len());
        let mut parser =
            Parser { path, rest: text.trim_ascii(), line, depth, outer, scopes: self.scopes };
        let kind = if text.is_empty() {
            Ok(Kind::Text("".into()))
        } else if parser.rest.is_empty() {
            Err(parser.error("found only white space"))
        } else {
            parser.value().map(|it| it.kind)
        };
        parser.skip("");
        let why = match kind {
            Ok(kind) if parser.rest.is_empty() => return Ok(kind),
            Err(ServeError::File { why, .. }) => why,
            _ => "expected one value; put text in quotes, and a list in brackets".into(),
        };
        Err(self.error(format!("environment variable {name}: {why}")))
    }

    /// Reads a quoted text, or a bare one that also ends at one of `ends`.
    fn text(&mut self, ends: &str) -> Result<Option<String>, ServeError> {
        let text = self.any_text(ends)?;
        if text.as_ref().is_some_and(|text| text.contains(char::REPLACEMENT_CHARACTER)) {
            return Err(self.error("found text that is not valid UTF-8"));
        }
        Ok(text)
    }

    fn any_text(&mut self, ends: &str) -> Result<Option<String>, ServeError> {
        if self.rest.starts_with(['“', '”', '‘', '’', '„']) {
            return Err(self.error("found a typographic quote, expected \" or '"));
        }
        let Some(quote) = self.rest.chars().next().filter(|it| matches!(it, '"' | '\'')) else {
            return self.bare_text(ends);
        };
        self.eat(&[quote]);
        let mut text = String::new();
        loop {
            text +=
                self.take_while(|it| it != quote && it != '\n' && (it != '\\' || quote == '\''));
            if self.eat(&[quote]) {
                return Ok(Some(text));
            }
            if !self.eat(&['\\']) {
                return Err(self.error(format!("expected a closing {quote}")));
            }
            text.push(self.escape()?);
        }
    }

    fn bare_text(&mut self, ends: &str) -> Result<Option<String>, ServeError> {
        let is_plain =
            |it: char| !it.is_whitespace() && !",;]}'\\".contains(it) && !ends.contains(it);
        let mut text = self.take_while(is_plain).to_owned();
        while self.eat(&['\\']) {
            text.push(self.escape()?);
            text += self.take_while(is_plain);
        }
        // To nats-server, these begin a block of text, end a text, and are part of one.
        let is_special = |it: char| it == '\'' || it.is_whitespace() && !" \t\r\n".contains(it);
        if text.starts_with('(') || self.rest.starts_with(is_special) {
            return Err(self.error("found (, ' or an unusual space outside of quotes"));
        }
        Ok(Some(text).filter(|text| !text.is_empty()))
    }

    /// Reads what follows a backslash.
    fn escape(&mut self) -> Result<char, ServeError> {
        let digits = self.rest.get(1..3).filter(|it| !it.starts_with('+'));
        let hex = || u8::from_str_radix(digits?, 16).ok().filter(u8::is_ascii);
        let (escaped, length) = match self.rest.chars().next() {
            Some('n') => (Some('\n'), 1),
            Some('r') => (Some('\r'), 1),
            Some('t') => (Some('\t'), 1),
            Some('x') => (hex().map(char::from), 3),
            other => (other.filter(|it| matches!(it, '"' | '\\')), 1),
        };
        let escaped =
            escaped.ok_or_else(|| self.error(r#"expected n, r, t, x, " or \ after a \"#))?;
        self.rest = &self.rest[length..];
        Ok(escaped)
    }
}

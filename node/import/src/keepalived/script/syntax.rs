//! Parses the part of the shell's language that tracked scripts use. A script with any other syntax is not read at all.

use crate::input::files::DEPTH_MAX;

/// The words that end a list of commands.
const CLOSERS: [&str; 7] = ["then", "elif", "else", "fi", "do", "done", "}"];

#[derive(Debug)]
pub(super) enum Part {
    Text(String),
    Variable(String),
    /// `$(...)`, or the same in backquotes.
    Output(List),
}

pub(super) type Word = Vec<Part>;

#[derive(Debug, Default)]
pub(super) struct Command {
    pub(super) words: Vec<Word>,
    /// Each operator, such as `2>`, with its file.
    pub(super) redirections: Vec<(String, Word)>,
}

#[derive(Debug)]
pub(super) enum Node {
    Pipeline(Vec<Command>),
    Not(Box<Self>),
    Group(List),
    /// Conditions with their bodies, and the body of `else`.
    If(Vec<(List, List)>, List),
    /// The commands of a loop or a subshell, which are inspected but not evaluated.
    Opaque(List),
    Function(String, Box<Self>),
}

/// When a command of a list runs, by the status of the one before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Link {
    Always,
    AfterSuccess,
    AfterFailure,
}

pub(super) type List = Vec<(Link, Node)>;

pub(super) fn parse(text: &str) -> Option<List> {
    Parser { rest: text, depth: 0 }.whole()
}

struct Parser<'t> {
    rest: &'t str,
    depth: usize,
}

fn ends_word(character: char) -> bool {
    character.is_whitespace() || ";&|<>()".contains(character)
}

fn is_in_name(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

impl<'t> Parser<'t> {
    fn whole(mut self) -> Option<List> {
        let list = self.list()?;
        self.rest.is_empty().then_some(list)
    }

    fn eat(&mut self, text: &str) -> bool {
        let Some(rest) = self.rest.strip_prefix(text) else { return false };
        self.rest = rest;
        true
    }

    fn take_while(&mut self, belongs: impl Fn(char) -> bool) -> &'t str {
        let (taken, rest) = self.rest.split_at(self.rest.find(|it| !belongs(it)).unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }

    fn take_until(&mut self, end: &str) -> Option<&'t str> {
        let (taken, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(taken)
    }

    /// Skips blanks and a comment, but not the end of the line.
    fn skip_blanks(&mut self) {
        while self.eat(" ") || self.eat("\t") || self.eat("\\\n") {}
        if self.rest.starts_with('#') {
            self.take_while(|it| it != '\n');
        }
    }

    fn skip_lines(&mut self) {
        self.skip_blanks();
        while self.eat("\n") {
            self.skip_blanks();
        }
    }

    fn is_at(&self, keyword: &str) -> bool {
        self.rest.strip_prefix(keyword).is_some_and(|rest| rest.chars().next().is_none_or(ends_word))
    }

    fn keyword(&mut self, keyword: &str) -> bool {
        self.is_at(keyword) && self.eat(keyword)
    }

    fn list(&mut self) -> Option<List> {
        let (mut list, mut link) = (List::new(), Link::Always);
        loop {
            self.skip_lines();
            if self.rest.is_empty() || self.rest.starts_with(')') || CLOSERS.iter().any(|it| self.is_at(it)) {
                return (link == Link::Always).then_some(list);
            }
            list.push((link, self.node()?));
            self.skip_blanks();
            link = if self.eat("&&") {
                Link::AfterSuccess
            } else if self.eat("||") {
                Link::AfterFailure
            } else {
                self.eat(";");
                Link::Always
            };
        }
    }

    fn list_until(&mut self, closer: &str) -> Option<List> {
        let list = self.list()?;
        self.eat(closer).then_some(list)
    }

    fn node(&mut self) -> Option<Node> {
        self.depth += 1;
        let node = if self.depth > DEPTH_MAX { None } else { self.compound() };
        self.depth -= 1;
        node
    }

    fn compound(&mut self) -> Option<Node> {
        self.skip_lines();
        if self.keyword("!") {
            return Some(Node::Not(Box::new(self.node()?)));
        }
        if self.keyword("{") {
            return self.list_until("}").map(Node::Group);
        }
        if self.keyword("if") {
            return self.branches();
        }
        if self.eat("((") {
            return self.take_until("))").map(|_| Node::Opaque(List::new()));
        }
        if self.eat("(") {
            return self.list_until(")").map(Node::Opaque);
        }
        if self.keyword("while") || self.keyword("until") {
            return self.rest_of_loop(List::new());
        }
        if self.keyword("for") {
            let head = self.head_of_for()?;
            return self.rest_of_loop(vec![(Link::Always, Node::Pipeline(vec![head]))]);
        }
        if let Some(name) = self.function_name() {
            return Some(Node::Function(name.to_owned(), Box::new(self.node()?)));
        }
        let mut commands = vec![self.command()?];
        while !self.rest.starts_with("||") && self.eat("|") {
            self.skip_lines();
            commands.push(self.command()?);
        }
        Some(Node::Pipeline(commands))
    }

    /// Reads the words after `for` as the arguments of `:`, which does nothing.
    fn head_of_for(&mut self) -> Option<Command> {
        self.skip_blanks();
        let mut head =
            if self.eat("((") { self.take_until("))").map(|_| Command::default())? } else { self.command()? };
        head.words.insert(0, vec![Part::Text(":".to_owned())]);
        self.skip_blanks();
        self.eat(";");
        Some(head)
    }

    fn rest_of_loop(&mut self, mut commands: List) -> Option<Node> {
        commands.append(&mut self.list_until("do")?);
        commands.append(&mut self.list_until("done")?);
        Some(Node::Opaque(commands))
    }

    fn branches(&mut self) -> Option<Node> {
        let mut branches = Vec::new();
        loop {
            branches.push((self.list_until("then")?, self.list()?));
            if !self.keyword("elif") {
                let otherwise = if self.keyword("else") { self.list()? } else { List::new() };
                return self.keyword("fi").then_some(Node::If(branches, otherwise));
            }
        }
    }

    /// Reads `name()` or `function name`.
    fn function_name(&mut self) -> Option<&'t str> {
        let start = self.rest;
        let has_keyword = self.keyword("function");
        self.skip_blanks();
        let name = self.take_while(is_in_name);
        self.skip_blanks();
        if (self.eat("()") || has_keyword) && !name.is_empty() {
            return Some(name);
        }
        self.rest = start;
        None
    }

    fn command(&mut self) -> Option<Command> {
        let mut command = Command::default();
        loop {
            self.skip_blanks();
            let operators = ["&>>", "&>", "1>&", "2>&", ">&", "1>>", "2>>", ">>", "1>", "2>", ">", "<"];
            if let Some(operator) = operators.into_iter().find(|it| self.eat(it)) {
                self.skip_blanks();
                command.redirections.push((operator.to_owned(), self.word().filter(|it| !it.is_empty())?));
            } else if self.rest.chars().next().is_none_or(ends_word) {
                return (!command.words.is_empty() || !command.redirections.is_empty()).then_some(command);
            } else {
                command.words.push(self.word()?);
            }
        }
    }

    fn word(&mut self) -> Option<Word> {
        let (mut word, mut is_quoted) = (Word::new(), false);
        while let Some(character) = self.rest.chars().next().filter(|it| is_quoted || !ends_word(*it)) {
            self.rest = &self.rest[character.len_utf8()..];
            word.push(match character {
                '"' => {
                    is_quoted = !is_quoted;
                    Part::Text(String::new())
                }
                '\'' if !is_quoted => Part::Text(self.take_until("'")?.to_owned()),
                '\\' if is_quoted && !self.rest.starts_with(['"', '$', '`', '\\']) => {
                    Part::Text("\\".to_owned())
                }
                '\\' => {
                    let escaped = self.rest.chars().next()?;
                    self.rest = &self.rest[escaped.len_utf8()..];
                    Part::Text(escaped.to_string().replace('\n', ""))
                }
                '`' => Part::Output(Parser { rest: self.take_until("`")?, depth: self.depth }.whole()?),
                '$' => self.expansion()?,
                _ => Part::Text(character.to_string()),
            });
        }
        (!is_quoted).then_some(word)
    }

    fn expansion(&mut self) -> Option<Part> {
        // The text of a calculation or of `${name:-default}` is the name of no variable, so its value is unknown.
        let plain = |text: &str| {
            (!text.contains("$(") && !text.contains('`')).then(|| Part::Variable(text.to_owned()))
        };
        if self.eat("((") {
            return plain(&format!("({})", self.take_until("))")?));
        }
        if self.eat("(") {
            return self.list_until(")").map(Part::Output);
        }
        if self.eat("{") {
            return plain(self.take_until("}")?);
        }
        match ["?", "*", "@", "#", "$", "!"].into_iter().find(|it| self.eat(it)) {
            Some(special) => plain(special),
            None => match self.take_while(is_in_name) {
                "" => Some(Part::Text("$".to_owned())),
                name => plain(name),
            },
        }
    }
}

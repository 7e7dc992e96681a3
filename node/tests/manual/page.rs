//! Reads the code blocks of a page. Any block that is not in this table is an error, so none escapes the test.
//!
//! | block | meaning |
//! |---|---|
//! | `sh` | commands, one on each line. They must print nothing, unless a `text` block comes next |
//! | `text` | the standard output and standard error of those commands |
//! | `yaml`, `python` or `dockerfile` that begins with `# FILENAME` | a file that the reader saves |
//!
//! A comment after a command may tell the reader and the test to `repeat until …`, or that it `exits with N`.

#[derive(Debug)]
pub(crate) struct Block {
    /// The line of the page on which it begins, from 1.
    pub(crate) line: usize,
    pub(crate) commands: Vec<String>,
    pub(crate) output: Option<String>,
}

impl Block {
    /// Such a block occupies a terminal of its own.
    pub(crate) fn starts_cluster(&self) -> bool {
        self.commands.iter().any(|command| starts_cluster(command))
    }

    pub(crate) fn repeats(&self) -> bool {
        self.commands.iter().any(|command| command.contains(" # repeat until "))
    }
}

fn starts_cluster(command: &str) -> bool {
    command.starts_with("capstan dev") || command.starts_with("script/dev")
}

/// The heading of the section of a page that has this block.
pub(crate) fn section<'a>(page: &'a str, block: &Block) -> &'a str {
    page.lines().take(block.line).filter(|text| text.starts_with("## ")).last().unwrap_or_default()
}

pub(crate) fn exit_code(command: &str) -> i32 {
    command.split_once(" exits with ").map_or(0, |(_, code)| code.parse().unwrap())
}

/// An error begins with the number of its line.
pub(crate) fn blocks(page: &str) -> Result<Vec<Block>, String> {
    let mut blocks: Vec<Block> = Vec::new();
    let mut lines = (1..).zip(page.lines());
    let mut previous = "";
    while let Some((line, text)) = lines.next() {
        let is_indented = previous.is_empty() && (text.starts_with("    ") || text.starts_with('\t'));
        previous = text;
        if !is_indented && !["```", "~~~", "<pre"].iter().any(|mark| text.contains(mark)) {
            continue;
        }
        let body: Vec<&str> =
            lines.by_ref().map(|(_, text)| text).take_while(|text| *text != "```").collect();
        let file = body.first().and_then(|first| first.strip_prefix("# ")).filter(|name| !name.contains(' '));
        match (text, file, blocks.last_mut()) {
            ("```sh", ..) => {
                let commands: Vec<String> = body.iter().copied().map(str::to_owned).collect();
                let block = Block { line, commands, output: None };
                let last = body.iter().rfind(|command| !command.starts_with("script/test"));
                if block.starts_cluster() && !last.is_some_and(|command| starts_cluster(command)) {
                    return Err(format!("{line}: commands after the start of the cluster would never run"));
                }
                blocks.push(block);
            }
            ("```text", _, Some(Block { output: output @ None, .. })) => *output = Some(body.join("\n")),
            ("```yaml" | "```python" | "```dockerfile", Some(name), _) => {
                let save = format!("cat >{name} <<'END'\n{}\nEND", body.join("\n"));
                blocks.push(Block { line, commands: vec![save], output: Some(String::new()) });
            }
            _ => {
                return Err(format!("{line}: the test cannot run this block; see node/tests/manual/page.rs"));
            }
        }
    }
    Ok(blocks)
}

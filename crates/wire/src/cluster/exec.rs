//! Commands in running instances.
//!
//! Input and output have byte offsets, so a client can repeat every call after a lost response. Nodes pass
//! these types on in a positional encoding: a further field needs a new RPC.

use std::time::Duration;

use base64::{Engine, prelude::BASE64_STANDARD};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// The most bytes of one stream in one call.
pub const EXEC_BYTES_MAX: usize = 256 * 1024;
/// The longest time that a call waits for the command to read or write.
pub const EXEC_WAIT_MAX: Duration = Duration::from_secs(2);
/// A session ends after this time without a call.
pub const EXEC_IDLE_MAX: Duration = Duration::from_secs(15);

/// The body of `POST /cluster/v1/lrps/{process_guid}/exec`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ExecStart {
    /// The program and its arguments. No shell reads them.
    pub command: Vec<String>,
    /// The index of the instance. The default is the lowest healthy one, or else the lowest that is starting.
    pub index: Option<u32>,
    /// The user of the command. The default is that of the instance.
    pub user: Option<String>,
    /// Gives the command a terminal of this size. All its output then arrives as `stdout`.
    pub terminal: Option<TerminalSize>,
    /// The value of the variable `TERM`.
    pub term: Option<String>,
}

/// The size of a terminal, in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TerminalSize {
    /// The height.
    pub rows: u16,
    /// The width.
    pub columns: u16,
}

/// A new session. Its command starts with the first call for input or output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ExecStarted {
    /// The id for further calls, at any node and with the same token.
    pub session: String,
    /// The index of the instance.
    pub index: u32,
}

/// The body of `POST /cluster/v1/exec/{session}/input`. An empty object only keeps the session alive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct ExecInput {
    /// The position of `data` in the whole input. The cell skips the bytes that it already has.
    pub offset: u64,
    /// Bytes for standard input.
    pub data: ExecBytes,
    /// Closes standard input after `data`. A terminal stays open; send it Ctrl-D instead.
    pub eof: bool,
    /// The new size of the terminal.
    pub resize: Option<TerminalSize>,
    /// Ends the session, and the command if it still runs.
    pub close: bool,
}

/// The response to input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ExecAccepted {
    /// The number of bytes accepted so far. Send the rest again from here.
    pub offset: u64,
    /// Whether standard input is closed, so that further data is useless.
    pub closed: bool,
}

/// The body of `POST /cluster/v1/exec/{session}/output`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ExecRead {
    /// 0 at first, and then `offset` of the last response. The cell discards the output before it.
    pub offset: u64,
}

/// The next output of a command. It is empty if the command has written nothing for 2 s.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ExecOutput {
    /// Bytes of standard output.
    pub stdout: ExecBytes,
    /// Bytes of standard error.
    pub stderr: ExecBytes,
    /// The number of bytes in both streams so far.
    pub offset: u64,
    /// Set after the last output.
    pub end: Option<ExecEnd>,
}

/// The end of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ExecEnd {
    /// Its exit code, or 128 plus the number of the signal that ended it.
    ExitCode(u8),
    /// Why it did not start, or did not finish.
    Failure(String),
}

/// Bytes, in base64.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ExecBytes(#[cfg_attr(feature = "schemas", schemars(with = "String"))] pub Vec<u8>);

impl Serialize for ExecBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.serialize_str(&BASE64_STANDARD.encode(&self.0))
        } else {
            serializer.serialize_bytes(&self.0)
        }
    }
}

impl<'de> Deserialize<'de> for ExecBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !deserializer.is_human_readable() {
            return <&[u8]>::deserialize(deserializer).map(|bytes| Self(bytes.to_vec()));
        }
        let decoded = BASE64_STANDARD.decode(String::deserialize(deserializer)?);
        decoded.map(Self).map_err(|_| de::Error::custom("the data is not base64"))
    }
}

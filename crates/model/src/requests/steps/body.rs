//! The body of an HTTP call that is written as a string. In JSON and in a form, a value must stay one value.

use percent_encoding::utf8_percent_encode;
use serde::de::IgnoredAny;

use super::{Data, Expression, Scope, StepError, Template, template::IN_URL};
use crate::requests::json::{JsonMap, JsonText};

/// The media type of HTML forms.
pub const FORM_TYPE: &str = "application/x-www-form-urlencoded";

impl Data {
    /// Evaluates the args of a job. A string `body` of an `http-request` is rendered last, because its escaping
    /// depends on the headers.
    pub(super) fn render_args(&self, job_type: &str, scope: &Scope) -> Result<JsonMap, StepError> {
        if job_type != "http-request" {
            return self.render_fields(scope);
        }
        let mut other_args = self.fields().to_vec();
        let is_interpolated_text =
            |data: &Self| matches!(data, Self::Text(text) if text.only_expression().is_none());
        let body =
            other_args.extract_if(.., |(name, data)| &**name == "body" && is_interpolated_text(data)).next();
        let mut args = Self::Mapping(other_args).render_fields(scope)?;
        if let Some((name, Self::Text(body))) = body {
            args.insert(name, JsonText::string(&body.render_body(scope, &args)?));
        }
        Ok(args)
    }
}

impl Template {
    /// Renders an HTTP body, and escapes the values if it is JSON or a form. `args` has the headers of the call.
    ///
    /// # Errors
    /// An expression fails, or a value does not fit its place in JSON.
    pub fn render_body(&self, scope: &Scope, args: &JsonMap) -> Result<String, StepError> {
        // `0` is valid JSON both inside and outside of a string.
        let with_placeholders = self.render_with(|_, _| Ok("0".to_owned()))?;
        if with_placeholders.trim_start().starts_with(['{', '[']) && is_json(&with_placeholders) {
            let mut quotes = Quotes::default();
            return self.render_with(|text_before, expression| {
                in_json(expression, scope, quotes.are_open_after(text_before))
            });
        }

        let is_form =
            args.get("headers").is_some_and(|headers| headers.as_str().to_lowercase().contains(FORM_TYPE));
        self.render_with(|text_before, expression| {
            let is_form_value = is_form && text_before.rmatches(['&', '=']).next() == Some("=");
            let value = expression.text(scope)?;
            Ok(if is_form_value { utf8_percent_encode(&value, IN_URL).to_string() } else { value })
        })
    }
}

/// Evaluates an expression for its place in a JSON body: escaped inside a string, and as JSON outside of one.
fn in_json(expression: &Expression, scope: &Scope, is_in_string: bool) -> Result<String, StepError> {
    if !is_in_string {
        let value = expression.evaluate(scope)?.to_plain();
        // Check the JSON inside brackets, because the value may be several elements of a list, as in `1, 2`.
        return serde_json::from_str(&format!("[{value}]"))
            .map(|IgnoredAny| value)
            .map_err(|_| StepError::BodyNotJson(expression.source().into()));
    }

    // A value that the expression has already escaped must not be escaped twice.
    let value = expression.text(scope)?;
    let is_escaped_by_author = ["tojson", r"\\"].iter().any(|sign| expression.source().contains(sign))
        && serde_json::from_str::<String>(&format!("\"{value}\"")).is_ok();
    let quoted = JsonText::string(&value).to_string();
    Ok(if is_escaped_by_author { value } else { quoted[1..quoted.len() - 1].to_owned() })
}

/// Whether a string is JSON, or JSON Lines.
fn is_json(text: &str) -> bool {
    serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>().all(|value| value.is_ok())
}

/// Follows the strings of a growing JSON text.
#[derive(Default)]
struct Quotes {
    read: usize,
    are_open: bool,
}

impl Quotes {
    /// Whether `json` ends inside a string literal. Scanning resumes where the previous call stopped, so `json` must
    /// begin with the text of that call.
    fn are_open_after(&mut self, json: &str) -> bool {
        while let Some(byte) = json.as_bytes().get(self.read) {
            self.are_open ^= *byte == b'"';
            // A backslash escapes the next byte, which may be a quote.
            self.read += if *byte == b'\\' { 2 } else { 1 };
        }
        self.are_open
    }
}

//! Pages of lists, which Diego does not have. `?limit=` bounds a page, and the header `X-Capstan-Next` has
//! the value of `?after=` for the next one. Without a limit the list is complete, as Diego's clients expect.

use http::{HeaderName, HeaderValue};
use serde::Serialize;

use crate::{
    http::{error::lrps::LrpRefusal, query, response::Response},
    receptor::response,
};

const NEXT: HeaderName = HeaderName::from_static("x-capstan-next");

/// The domain filter and the pagination parameters of a list under `/v1`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PageQuery {
    domain: Option<String>,
    /// The last element of the page before.
    pub(super) after: Option<String>,
    limit: Option<usize>,
}

impl PageQuery {
    /// # Errors
    /// A limit that is not a whole number above zero.
    pub(super) fn of(query: &str) -> Result<Self, LrpRefusal> {
        let given = |name| query::non_empty(query, name).map(String::from);
        let limit = given("limit").map(|text| {
            let limit = text.parse().ok().filter(|limit| *limit > 0 && !text.starts_with('+'));
            limit.ok_or_else(|| LrpRefusal::Request("limit must be a whole number above zero".to_owned()))
        });
        Ok(Self { domain: given("domain"), after: given("after"), limit: limit.transpose()? })
    }

    pub(super) fn domain(&self) -> Option<&str> {
        self.domain.as_deref()
    }

    pub(super) fn includes(&self, domain: &str) -> bool {
        self.domain().is_none_or(|wanted| wanted == domain)
    }

    /// Responds with one page of the elements. Each element comes with its name for `?after=`.
    pub(super) fn response<T: Serialize>(&self, elements: impl Iterator<Item = (String, T)>) -> Response {
        let mut elements = elements.peekable();
        // The page is encoded one element at a time, so the last name is noted on the way. The next page starts there.
        let mut last_name = None;
        let page = elements.by_ref().take(self.limit.unwrap_or(usize::MAX)).map(|(name, element)| {
            last_name = Some(name);
            element
        });
        let mut response = response::json_list(page);
        if let Some(last_name) = last_name
            && elements.peek().is_some()
        {
            let next = HeaderValue::try_from(last_name).expect("guids and indices are legal in a header");
            response.headers_mut().insert(NEXT, next);
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(query: &str) -> (String, Option<String>) {
        let elements = [("a", 1), ("b", 2), ("c", 3)].map(|(name, element)| (name.to_owned(), element));
        let response = PageQuery::of(query).unwrap().response(elements.into_iter());
        let next = response.headers().get(NEXT).map(|next| next.to_str().unwrap().to_owned());
        (String::from_utf8(response.into_body().into_whole().to_vec()).unwrap(), next)
    }

    #[test]
    fn a_page_says_where_the_next_begins() {
        let cases = [
            ("", "[1,2,3]", None),
            ("limit=1", "[1]", Some("a")),
            ("limit=2", "[1,2]", Some("b")),
            ("limit=3", "[1,2,3]", None),
            ("limit=4&domain=", "[1,2,3]", None),
        ];
        for (query, shown, next) in cases {
            assert_eq!(page(query), (shown.to_owned(), next.map(str::to_owned)), "{query}");
        }
    }

    #[test]
    fn a_limit_is_a_number_above_zero() {
        for query in ["limit=0", "limit=-1", "limit=+1", "limit=x", "limit=99999999999999999999"] {
            assert!(PageQuery::of(query).is_err(), "{query}");
        }
    }
}

//! Evaluates the alerts in `deploy/monitoring` for the nodes of a test, without Prometheus.
//!
//! It knows the part of PromQL that alerts about the present moment need, and skips all other alerts. An
//! alert holds here as soon as its expression does, without the time in its `for`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    time::SystemTime,
};

use crate::harness::{Node, wire::Wire};

type Labels = BTreeMap<String, String>;
/// Whether a comparison holds.
type Holds = fn(&f64, &f64) -> bool;

/// A value on the page of a node.
struct Sample {
    name: String,
    labels: Labels,
    value: f64,
}

/// A number, or a number for each set of labels.
enum Value {
    Number(f64),
    Vector(Vec<(Labels, f64)>),
}

/// The words in the label `problem` of all alerts that hold.
pub(crate) async fn problems(nodes: &[Node]) -> BTreeSet<String> {
    let mut samples = Vec::new();
    for node in nodes {
        let page = Wire::to(node.http).call("GET", "/metrics", &[], b"").await;
        let page = page.ok().filter(|response| response.status == 200).map(|response| response.text());
        let of_node = [("job", "capstan".to_owned()), ("instance", node.http.to_string())];
        let of_node: Labels = of_node.map(|(name, value)| (name.to_owned(), value)).into();
        let is_up = f64::from(u8::from(page.is_some()));
        samples.push(Sample { name: "up".to_owned(), labels: of_node.clone(), value: is_up });
        samples.extend(page.iter().flat_map(|page| page.lines()).filter_map(|line| sample(line, &of_node)));
    }
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs_f64();
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/monitoring/alerts.yaml");
    let text = fs::read_to_string(file).unwrap();
    let rules = text.split("- alert: ").skip(1).map(|rule| (field(rule, "expr"), field(rule, "problem")));
    let holds = |expression: &str| match evaluate(expression, &samples, now) {
        Some(Value::Vector(all)) => !all.is_empty(),
        _ => false,
    };
    rules.filter(|(expression, _)| holds(expression)).map(|(_, problem)| problem).collect()
}

/// Reads a text in YAML, on one line or folded over several.
fn field(rule: &str, name: &str) -> String {
    let name = format!("{name}: ");
    let mut lines = rule.lines().skip_while(|line| !line.trim_start().starts_with(&name));
    let first = lines.next().unwrap();
    let indent = |line: &str| line.len() - line.trim_start().len();
    match &first.trim_start()[name.len()..] {
        ">-" => {
            let folded = lines.take_while(|line| indent(line) > indent(first));
            folded.map(str::trim).collect::<Vec<_>>().join(" ")
        }
        whole => whole.to_owned(),
    }
}

/// Reads a line such as `capstan_members{role="voter"} 3`; `None` for comments.
fn sample(line: &str, of_node: &Labels) -> Option<Sample> {
    let (series, value) = line.rsplit_once(' ').filter(|_| !line.starts_with('#'))?;
    let (name, own) = series.split_once('{').unwrap_or((series, "}"));
    let mut labels = labels(own.strip_suffix('}')?)?;
    labels.extend(of_node.clone());
    Some(Sample { name: name.to_owned(), labels, value: value.parse().ok()? })
}

/// Reads `name="value",…`.
fn labels(text: &str) -> Option<Labels> {
    let pairs = text.split(',').filter(|pair| !pair.is_empty());
    pairs
        .map(|pair| Some((pair.split_once("=\"")?.0.to_owned(), pair.split('"').nth(1)?.to_owned())))
        .collect()
}

/// `None` if the expression has other parts of PromQL.
fn evaluate(expression: &str, samples: &[Sample], now: f64) -> Option<Value> {
    let mut reader = Reader { rest: expression, samples, now };
    let value = reader.either()?;
    reader.rest.trim().is_empty().then_some(value)
}

/// Evaluates an expression while it reads it, from the weakest operator to the strongest.
struct Reader<'a> {
    rest: &'a str,
    samples: &'a [Sample],
    now: f64,
}

impl Reader<'_> {
    /// Skips a word or sign, if it comes next.
    fn takes(&mut self, expected: &str) -> bool {
        let rest = self.rest.trim_start().strip_prefix(expected);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn either(&mut self) -> Option<Value> {
        let mut value = self.comparison()?;
        while self.takes("or ") {
            let (Value::Vector(mut all), Value::Vector(more)) = (value, self.comparison()?) else {
                return None;
            };
            let known: BTreeSet<Labels> = all.iter().map(|(labels, _)| labels.clone()).collect();
            all.extend(more.into_iter().filter(|(labels, _)| !known.contains(labels)));
            value = Value::Vector(all);
        }
        Some(value)
    }

    /// Keeps the values on the left for which the comparison holds.
    fn comparison(&mut self) -> Option<Value> {
        let signs: [(&str, Holds); 5] =
            [("<=", f64::le), (">=", f64::ge), ("==", f64::eq), ("<", f64::lt), (">", f64::gt)];
        let left = self.difference()?;
        match signs.into_iter().find(|(sign, _)| self.takes(sign)) {
            Some((_, holds)) => left.with(self.difference()?, |a, b| holds(&a, &b).then_some(a)),
            None => Some(left),
        }
    }

    fn difference(&mut self) -> Option<Value> {
        let mut value = self.product()?;
        while self.takes("-") {
            value = value.with(self.product()?, |a, b| Some(a - b))?;
        }
        Some(value)
    }

    fn product(&mut self) -> Option<Value> {
        let mut value = self.operand()?;
        loop {
            value = if self.takes("*") {
                value.with(self.operand()?, |a, b| Some(a * b))?
            } else if self.takes("/") {
                value.with(self.operand()?, |a, b| Some(a / b))?
            } else {
                return Some(value);
            };
        }
    }

    /// A number, a function or a metric.
    fn operand(&mut self) -> Option<Value> {
        let rest = self.rest.trim_start();
        let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && !"_.".contains(c)).unwrap_or(rest.len());
        let word = &rest[..end];
        self.rest = &rest[end..];
        if let Ok(number) = word.parse() {
            return Some(Value::Number(number));
        }
        if self.takes("(") {
            return self.function(word);
        }
        let wanted = if self.takes("{") {
            let (wanted, rest) = self.rest.split_once('}')?;
            self.rest = rest;
            labels(wanted)?
        } else {
            Labels::new()
        };
        let is_wanted = |sample: &&Sample| {
            sample.name == word && wanted.iter().all(|(name, value)| sample.labels.get(name) == Some(value))
        };
        let found = self.samples.iter().filter(is_wanted);
        Some(Value::Vector(found.map(|sample| (sample.labels.clone(), sample.value)).collect()))
    }

    fn function(&mut self, name: &str) -> Option<Value> {
        if name == "time" {
            return self.takes(")").then_some(Value::Number(self.now));
        }
        let Value::Vector(all) = self.either()? else { return None };
        let values = all.iter().map(|(_, value)| *value);
        let value = match name {
            "clamp_max" if self.takes(",") => {
                let value = Value::Vector(all).with(self.either()?, |a, b| Some(a.min(b)))?;
                return self.takes(")").then_some(value);
            }
            "sum" => values.reduce(|a, b| a + b),
            "max" => values.reduce(f64::max),
            "min" => values.reduce(f64::min),
            _ => return None,
        };
        let value = value.map(|value| (Labels::new(), value));
        self.takes(")").then_some(Value::Vector(value.into_iter().collect()))
    }
}

impl Value {
    /// Combines values with the same labels, and leaves out those without a result. A number fits all labels.
    fn with(self, right: Self, combine: impl Fn(f64, f64) -> Option<f64>) -> Option<Self> {
        Some(match (self, right) {
            (Self::Number(left), Self::Number(right)) => Self::Number(combine(left, right)?),
            (Self::Number(left), Self::Vector(right)) => {
                let all = right.into_iter();
                Self::Vector(
                    all.filter_map(|(labels, right)| Some((labels, combine(left, right)?))).collect(),
                )
            }
            (Self::Vector(left), right) => {
                let of = |labels: &Labels| match &right {
                    Self::Number(right) => Some(*right),
                    Self::Vector(right) => {
                        right.iter().find(|(other, _)| other == labels).map(|(_, right)| *right)
                    }
                };
                let all = left.into_iter().filter_map(|(labels, left)| {
                    let value = combine(left, of(&labels)?)?;
                    Some((labels, value))
                });
                Self::Vector(all.collect())
            }
        })
    }
}

#[test]
fn expressions_hold_as_in_prometheus() {
    let page = |instance: &str, lines: &str| {
        let of_node = labels(&format!("instance=\"{instance}\"")).unwrap();
        lines.lines().filter_map(|line| sample(line, &of_node)).collect::<Vec<_>>()
    };
    let first = page("a", "# TYPE up gauge\nup 1\nfree 5\nsize 100\nvoters{role=\"voter\"} 3");
    let second = page("b", "up 0\nfree 50\nsize 100\nvoters{role=\"learner\"} 9");
    let samples = [first, second].into_iter().flatten().collect::<Vec<_>>();
    let cases = [
        ("up == 0", Some(1)),
        ("up{instance=\"a\"} == 0", Some(0)),
        ("sum(up) * 2 <= max(voters{role=\"voter\"}) or sum(up) == 0", Some(1)),
        ("sum(up) * 4 <= max(voters{role=\"voter\"}) or sum(up) == 0", Some(0)),
        ("free < 2 * clamp_max(size / 20, 4)", Some(1)),
        ("free < 2 * clamp_max(size / 20, 2)", Some(0)),
        ("free - time() < 14 * 2", Some(1)),
        ("free < 1 or size > 99", Some(2)),
        ("min(missing) == 0", Some(0)),
        ("rate(free[10m]) > 0", None),
        ("free and up", None),
    ];
    for (expression, expected) in cases {
        let found = match evaluate(expression, &samples, 10.0) {
            Some(Value::Vector(all)) => Some(all.len()),
            _ => None,
        };
        assert_eq!(found, expected, "{expression}");
    }
}

//! Walks the syntax tree of an expression. minijinja's own interpreter has no hooks for comparisons, and no bound on
//! the sizes of values.

use std::collections::BTreeMap;

use minijinja::{
    Value, context, functions,
    machinery::ast::{BinOp, BinOpKind, CallArg, CompareOpKind, Expr, UnaryOpKind},
    value::{Kwargs, from_args},
};

use super::{
    Fault, Scope,
    compare::{boolean, equal, number, order, quote, truth},
    filters::{self, ENGINE},
    value::{charge_size, check_no_secret, is_absent, is_list, normalize_number, to_text},
};

/// The most levels of a syntax tree. Each operator of a chain adds one, and each level needs room on the stack.
const DEPTH_MAX: usize = 256;

/// The state of the evaluation of one expression.
pub(super) struct Evaluation<'a> {
    pub(super) scope: &'a Scope,
    /// The last name that had no value.
    pub(super) missing: Option<String>,
    pub(super) depth: usize,
}

/// How an expression uses a value that is being evaluated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Result,
    Condition,
    /// One side of a comparison, or a part of one.
    Operand,
}

impl Evaluation<'_> {
    /// Evaluates a syntax tree, and charges the size of the result to the budget. A missing value is undefined, and
    /// its name is noted for the error message. Fields and filters pass undefined on, so that a `default` can follow.
    pub(super) fn value(&mut self, tree: &Expr<'_>, role: Role) -> Result<Value, Fault> {
        let value = match path_of(tree) {
            Some(path) => {
                let value = self.scope.look_up(&path)?;
                if is_absent(&value) {
                    self.missing = Some(path.join("."));
                }
                value
            }
            None if self.depth == DEPTH_MAX => {
                return Err(Fault::Invalid(format!(
                    "it has more than {DEPTH_MAX} operators in a row; compute the value in a step"
                )));
            }
            None => {
                self.depth += 1;
                let computed = self.compute(tree, role);
                self.depth -= 1;
                computed?
            }
        };
        check_no_secret(&value)?;
        charge_size(&value, &self.scope.budget)?;
        Ok(value)
    }

    /// Evaluates a node of the syntax tree that is not a plain name, and its children through [`Self::value`].
    fn compute(&mut self, tree: &Expr<'_>, role: Role) -> Result<Value, Fault> {
        let budget = &self.scope.budget;
        let child_role = if role == Role::Condition { Role::Operand } else { role };
        Ok(match tree {
            Expr::Var(_) => unreachable!("a name is a path"),
            Expr::Const(constant) => constant.value.clone(),
            Expr::List(list) => self.all_defined(&list.items, child_role)?.into(),
            Expr::Map(map) => {
                let keys = self.all_defined(&map.keys, child_role)?.into_iter();
                BTreeMap::from_iter(keys.zip(self.all_defined(&map.values, child_role)?)).into()
            }
            Expr::GetAttr(get) => self.value(&get.expr, child_role)?.get_attr(get.name).unwrap_or_default(),
            Expr::GetItem(get) => {
                let whole = self.value(&get.expr, child_role)?;
                whole.get_item(&self.value(&get.subscript_expr, child_role)?).unwrap_or_default()
            }
            Expr::Slice(slice) => {
                let whole = self.value(&slice.expr, child_role)?;
                let [start, stop] = [&slice.start, &slice.stop]
                    .map(|bound| bound.as_ref().map(|bound| self.number(bound)).transpose());
                if is_absent(&whole) {
                    Value::UNDEFINED
                } else {
                    calculate("a[b:c]", context! { a => whole, b => start?, c => stop? })?
                }
            }
            Expr::UnaryOp(unary) => match unary.op {
                UnaryOpKind::Not => (!self.holds(&unary.expr)?).into(),
                UnaryOpKind::Neg => calculate("-a", context! { a => self.number(&unary.expr)? })?,
            },
            Expr::BinOp(binary) => self.binary(binary, role)?,
            Expr::Compare(chain) => self
                .compare(&chain.expr, &Vec::from_iter(chain.ops.iter().map(|link| (&link.op, &link.expr))))?,
            Expr::IfExpr(choice) => match (self.holds(&choice.test_expr)?, &choice.false_expr) {
                (true, _) => self.value(&choice.true_expr, role)?,
                (false, Some(other)) => self.value(other, role)?,
                (false, None) => Value::UNDEFINED,
            },
            Expr::Filter(filter) => {
                let value = self.value(filter.expr.as_ref().ok_or(Fault::Missing)?, child_role)?;
                let result = filters::apply(filter.name, &value, &self.arguments(&filter.args)?, budget)?;
                let has_filled_in = is_absent(&value) && !is_absent(&result);
                if has_filled_in {
                    self.missing = None;
                }
                result
            }
            Expr::Test(test) => {
                let value = self.value(&test.expr, Role::Operand)?;
                filters::test(test.name, &value, &self.arguments(&test.args)?, budget)?.into()
            }
            Expr::Call(call) if path_of(&call.expr).is_some_and(|path| path == ["range"]) => {
                let (from, to, step) = from_args(&self.arguments(&call.args)?)?;
                functions::range(from, to, step)?
            }
            Expr::Call(_) => return Err(Fault::Invalid("the only function is range".to_owned())),
        })
    }

    /// Evaluates a binary operator. Comparisons, logic, `~` and `+` have rules of their own, and minijinja computes
    /// the remaining arithmetic.
    fn binary(&mut self, binary: &BinOp<'_>, role: Role) -> Result<Value, Fault> {
        let BinOp { op, left, right } = binary;
        let mut compare = |operator| self.compare(left, &[(&operator, right)]);
        let formula = match op {
            BinOpKind::Eq => return compare(CompareOpKind::Eq),
            BinOpKind::Ne => return compare(CompareOpKind::Ne),
            BinOpKind::Lt => return compare(CompareOpKind::Lt),
            BinOpKind::Lte => return compare(CompareOpKind::Lte),
            BinOpKind::Gt => return compare(CompareOpKind::Gt),
            BinOpKind::Gte => return compare(CompareOpKind::Gte),
            BinOpKind::In => return compare(CompareOpKind::In),
            BinOpKind::ScAnd | BinOpKind::ScOr => return self.logic(binary, role),
            BinOpKind::Concat => return Ok((self.text(left)? + &self.text(right)?).into()),
            BinOpKind::Add => return add(self.present(left, role)?, self.present(right, role)?, role),
            BinOpKind::Sub => "a - b",
            BinOpKind::Div => "a / b",
            BinOpKind::FloorDiv => "a // b",
            BinOpKind::Rem => "a % b",
            BinOpKind::Mul | BinOpKind::Pow => {
                return Err(Fault::Invalid("expressions cannot multiply".to_owned()));
            }
        };
        calculate(formula, context! { a => self.number(left)?, b => self.number(right)? })
    }

    /// Evaluates `and` and `or`, and skips the right side if the left one decides. In a condition the result is a
    /// boolean; elsewhere it is the value of the deciding side.
    fn logic(&mut self, BinOp { op, left, right }: &BinOp<'_>, role: Role) -> Result<Value, Fault> {
        let is_or = matches!(op, BinOpKind::ScOr);

        // In `x or 'text'`, the right side is a fallback value and not a condition.
        let has_fallback = is_or && matches!(right, Expr::Const(other) if boolean(&other.value).is_none());
        if role == Role::Condition {
            return match self.holds(left) {
                Ok(holds) if holds == is_or => Ok(holds.into()),
                Ok(_) if has_fallback => {
                    Err(Fault::Invalid("'or' joins two conditions; write x in ['a', 'b']".to_owned()))
                }
                Ok(_) => self.holds(right).map(Value::from),
                // The left side is missing, but the right side decides alone, as in `missing or true`.
                Err(Fault::Missing) if !has_fallback && self.holds(right)? == is_or => Ok(is_or.into()),
                Err(fault) => Err(fault),
            };
        }

        let value = self.value(left, role)?;
        // In `args.count or '5'`, the string `0` is a value like any other.
        let holds = if has_fallback && value.as_str().is_some() { value.is_true() } else { truth(&value)? };
        if holds == is_or { Ok(value) } else { self.value(right, role) }
    }

    /// Evaluates a chain of comparisons such as `0 < x <= 5`, and stops at the first one that is false.
    fn compare(&mut self, first: &Expr<'_>, links: &[(&CompareOpKind, &Expr<'_>)]) -> Result<Value, Fault> {
        let mut a = self.value(first, Role::Operand)?;
        for (operator, next) in links {
            let b = self.value(next, Role::Operand)?;
            let holds = match operator {
                CompareOpKind::Eq => equal(&a, &b)?,
                CompareOpKind::Ne => !equal(&a, &b)?,
                CompareOpKind::Lt => order(&a, &b)?.is_lt(),
                CompareOpKind::Lte => order(&a, &b)?.is_le(),
                CompareOpKind::Gt => order(&a, &b)?.is_gt(),
                CompareOpKind::Gte => order(&a, &b)?.is_ge(),
                CompareOpKind::In => filters::contains(&b, &a, &self.scope.budget)?,
                CompareOpKind::NotIn => !filters::contains(&b, &a, &self.scope.budget)?,
            };
            if !holds {
                return Ok(false.into());
            }
            a = b;
        }
        Ok(true.into())
    }

    fn holds(&mut self, tree: &Expr<'_>) -> Result<bool, Fault> {
        truth(&self.value(tree, Role::Condition)?)
    }

    /// Evaluates an operand of the concatenation operator `~`. An `if` without `else` gives an empty string if its
    /// condition is false.
    fn text(&mut self, tree: &Expr<'_>) -> Result<String, Fault> {
        match tree {
            Expr::IfExpr(choice) if choice.false_expr.is_none() => {
                if self.holds(&choice.test_expr)? {
                    self.text(&choice.true_expr)
                } else {
                    Ok(String::new())
                }
            }
            _ => to_text(&self.present(tree, Role::Result)?),
        }
    }

    fn number(&mut self, tree: &Expr<'_>) -> Result<Value, Fault> {
        self.present(tree, Role::Operand).map(|value| number(&value).unwrap_or(value))
    }

    /// Evaluates a tree, and fails if its value is undefined or null.
    fn present(&mut self, tree: &Expr<'_>, role: Role) -> Result<Value, Fault> {
        let value = self.value(tree, role)?;
        if is_absent(&value) { Err(Fault::Missing) } else { Ok(value) }
    }

    fn all_defined(&mut self, trees: &[Expr<'_>], role: Role) -> Result<Vec<Value>, Fault> {
        let defined = |value: Value| if value.is_undefined() { Err(Fault::Missing) } else { Ok(value) };
        trees.iter().map(|tree| self.value(tree, role).and_then(defined)).collect()
    }

    /// Evaluates the arguments of a call. Those with names come last, as one value.
    fn arguments(&mut self, arguments: &[CallArg<'_>]) -> Result<Vec<Value>, Fault> {
        let mut values = Vec::new();
        let mut named = Vec::new();
        for argument in arguments {
            match argument {
                CallArg::Pos(tree) => values.push(self.value(tree, Role::Result)?),
                CallArg::Kwarg(name, tree) => named.push((*name, self.value(tree, Role::Result)?)),
                CallArg::PosSplat(_) | CallArg::KwargSplat(_) => {
                    return Err(Fault::Invalid("an argument cannot begin with *".to_owned()));
                }
            }
        }
        if !named.is_empty() {
            values.push(Kwargs::from_iter(named).into());
        }
        Ok(values)
    }
}

/// The parts of a name such as `body.repository['full-name']`; `None` for other expressions.
fn path_of<'a>(tree: &'a Expr<'_>) -> Option<Vec<&'a str>> {
    let (whole, last) = match tree {
        Expr::Var(name) => return Some(vec![name.id]),
        Expr::GetAttr(get) => (&get.expr, get.name),
        Expr::GetItem(get) => match &get.subscript_expr {
            Expr::Const(key) => (&get.expr, key.value.as_str()?),
            _ => return None,
        },
        _ => return None,
    };
    let mut path = path_of(whole)?;
    path.push(last);
    Some(path)
}

/// Evaluates `+`, which adds numbers and joins strings and lists. Two strings that both spell numbers are joined in a
/// result, and rejected as ambiguous in a comparison or a condition.
fn add(a: Value, b: Value, role: Role) -> Result<Value, Fault> {
    let are_strings = a.as_str().is_some() && b.as_str().is_some();
    let (a, b) = match number(&a).zip(number(&b)) {
        Some(_) if are_strings && role != Role::Result => {
            let a = quote(&a);
            let b = quote(&b);
            return Err(Fault::Invalid(format!(
                "{a} and {b} are strings; write | int to add them, or ~ to join them"
            )));
        }
        Some(numbers) if !are_strings => numbers,
        _ => (normalize_number(&a), normalize_number(&b)),
    };
    calculate("a + b", context! { a, b })
}

/// Lets minijinja apply one operator.
fn calculate(source: &'static str, operands: Value) -> Result<Value, Fault> {
    let result = ENGINE.compile_expression(source)?.eval(operands)?;
    // A lazy list would repeat the work of all earlier operators at each use.
    Ok(if is_list(&result) { result.try_iter()?.collect() } else { result })
}

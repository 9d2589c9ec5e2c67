//! Spring's profile expressions, such as `prod & (eu | !cloud)`.

use std::iter::Peekable;

use super::DEPTH_MAX;

const OPERATORS: [char; 5] = ['(', ')', '&', '|', '!'];

/// Whether an expression matches the active profiles. `None` if it is invalid.
pub(in crate::config) fn matches(expression: &str, active: &[String]) -> Option<bool> {
    let tokens = expression.split_inclusive(OPERATORS).flat_map(|piece| {
        let (name, operator) = piece.split_at(piece.strip_suffix(OPERATORS).unwrap_or(piece).len());
        [name.trim(), operator]
    });
    let mut tokens = tokens.filter(|token| !token.is_empty()).peekable();
    sequence(&mut tokens, active, 0).filter(|_| tokens.next().is_none())
}

/// The profiles of a valid expression that any one of them satisfies, such as `a` or `a | b`.
pub(in crate::config) fn alternatives(expression: &str) -> Option<impl Iterator<Item = &str>> {
    let names = expression.split(OPERATORS).map(str::trim).filter(|name| !name.is_empty());
    (!expression.contains(['!', '&'])).then_some(names)
}

/// Operands joined by one kind of operator. As in Spring, mixing `&` and `|` requires parentheses.
fn sequence<'a>(tokens: &mut Peekable<impl Iterator<Item = &'a str>>, active: &[String], depth: usize) -> Option<bool> {
    let mut value = operand(tokens, active, depth)?;
    let Some(operator) = tokens.peek().copied().filter(|token| ["&", "|"].contains(token)) else { return Some(value) };
    while tokens.next_if_eq(&operator).is_some() {
        let next = operand(tokens, active, depth)?;
        value = if operator == "&" { value && next } else { value || next };
    }
    Some(value)
}

fn operand<'a>(tokens: &mut Peekable<impl Iterator<Item = &'a str>>, active: &[String], depth: usize) -> Option<bool> {
    match tokens.next().filter(|_| depth < DEPTH_MAX)? {
        "!" => operand(tokens, active, depth + 1).map(|value| !value),
        "(" => sequence(tokens, active, depth + 1).filter(|_| tokens.next() == Some(")")),
        ")" | "&" | "|" => None,
        name => Some(active.iter().any(|profile| profile == name)),
    }
}

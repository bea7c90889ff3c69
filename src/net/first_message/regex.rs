//! Finds the first match of a regular expression in a client's first message. The match is returned
//! as soon as further bytes cannot change it.

use regex_automata::Input;
use regex_automata::dfa::Automaton;
use regex_automata::util::primitives::StateID;

use super::{Missing, Result};
use crate::config::KeyRegex;

/// Returns the first capture group that took part in the first match, or else the whole match.
/// Fails with `NeedMore` while further bytes could change the result.
pub(super) fn first_match<'m>(
    regex: &KeyRegex,
    message: &'m [u8],
    is_whole: bool,
) -> Result<&'m [u8]> {
    let input = Input::new(message);
    let automaton = &regex.automaton;
    let start = automaton
        .start_state_forward(&input)
        .or(Err(Missing::None))?;
    let state = message
        .iter()
        .fold(start, |state, &byte| automaton.next_state(state, byte));
    if !is_whole && !is_decided(regex, state) {
        return Err(Missing::NeedMore);
    }
    let groups = &regex.groups;
    let mut captures = groups.create_captures();
    groups.captures(&mut groups.create_cache(), input, &mut captures);
    let span = captures.iter().skip(1).flatten().next();
    let span = span.or(captures.get_group(0)).ok_or(Missing::None)?;
    Ok(&message[span.range()])
}

/// Returns whether further input can no longer change the match, given the DFA's `state`.
///
/// The DFA reports a match one byte late, so this looks ahead. All possible next bytes must agree
/// on whether a match ends here, and none of them may lead to a later match.
fn is_decided(regex: &KeyRegex, state: StateID) -> bool {
    let automaton = &regex.automaton;
    let steps = |from| {
        let bytes = automaton.byte_classes().representatives(..);
        bytes.map(move |unit| match unit.as_u8() {
            Some(byte) => automaton.next_state(from, byte),
            None => automaton.next_eoi_state(from),
        })
    };
    let ends_here = automaton.is_match_state(automaton.next_eoi_state(state));
    let mut next = automaton
        .byte_classes()
        .representatives(..)
        .filter_map(|it| it.as_u8());
    next.all(|byte| {
        let next = automaton.next_state(state, byte);
        automaton.is_match_state(next) == ends_here
            && steps(next).all(|it| automaton.is_dead_state(it))
    })
}

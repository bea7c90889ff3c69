//! The first match of a regular expression, as soon as further bytes cannot change it.

use regex_automata::Input;
use regex_automata::dfa::Automaton;
use regex_automata::util::primitives::StateID;

use super::{Missing, Result};
use crate::config::KeyRegex;

/// The first group that has taken part in the match, or else the whole match.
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

/// The automaton reports a match one step late. So the result is certain if all next steps agree on
/// whether a match has ended here, and none can lead to a later one.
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

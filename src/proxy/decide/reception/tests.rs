use super::*;

const EARLY: Millis = Millis(899);
const LATE: Millis = Millis(900);

const NEW: Watched = Watched {
    reception: Reception::Unknown,
    late: LATE,
    sent: 10,
    is_answered: false,
    first_finished: None,
    is_server_reset: false,
    only_receives: false,
    end: None,
};
const CLOSED_BY_SERVER: Watched = Watched {
    first_finished: Some(Side::Target),
    ..NEW
};

/// Judges a connection that must cost no system call.
fn judge(watched: Watched, now: Millis) -> Option<Finding> {
    watched.judge(now, || panic!("a system call"), || panic!("a system call"))
}

/// Returns a connection whose server has hung up after 10 bytes, and that has sent `sent` bytes by now.
fn hung_up(sent: u64) -> Watched {
    Watched {
        reception: CLOSED_BY_SERVER.reception_after(Finding::HungUp),
        sent,
        ..CLOSED_BY_SERVER
    }
}

#[test]
fn a_server_hangs_up_only_if_it_closes_first_at_once_and_without_a_byte() {
    assert_eq!(judge(CLOSED_BY_SERVER, EARLY), Some(Finding::HungUp));
    assert_eq!(judge(CLOSED_BY_SERVER, LATE), Some(Finding::KeptOpen));
    assert_eq!(judge(NEW, EARLY), None);
    let answered = Watched {
        is_answered: true,
        ..CLOSED_BY_SERVER
    };
    assert_eq!(judge(answered, EARLY), Some(Finding::Answered));
}

#[test]
fn a_reset_is_a_hang_up_unless_the_client_has_finished_first() {
    for (first_finished, expected) in [
        (None, Some(Finding::HungUp)),
        (Some(Side::Target), Some(Finding::HungUp)),
        (Some(Side::Client), None),
    ] {
        let reset = Watched {
            first_finished,
            only_receives: true,
            end: Some(End::TargetReset),
            ..NEW
        };
        assert_eq!(judge(reset, EARLY), expected, "{first_finished:?}");
    }
}

#[test]
fn the_close_of_a_server_that_only_receives_is_no_hang_up() {
    let known = Watched {
        only_receives: true,
        ..CLOSED_BY_SERVER
    };
    assert_eq!(judge(known, EARLY), None);
}

#[test]
fn a_short_upload_needs_a_byte() {
    for (sent, expected) in [(1, Some(Finding::ShortUpload)), (0, None)] {
        let finished = Watched {
            sent,
            first_finished: Some(Side::Client),
            end: Some(End::ClientFinished),
            ..NEW
        };
        assert_eq!(judge(finished, EARLY), expected);
    }
}

#[test]
fn a_connection_that_was_kept_open_reports_only_its_first_answer() {
    let mut watched = CLOSED_BY_SERVER;
    watched.reception = watched.reception_after(Finding::KeptOpen);
    assert_eq!(judge(watched, LATE), None);
    watched.is_answered = true;
    assert_eq!(judge(watched, LATE), Some(Finding::Answered));
    watched.reception = watched.reception_after(Finding::Answered);
    assert_eq!(judge(watched, LATE), None);
}

#[test]
fn later_data_that_the_server_has_taken_disproves_a_hang_up() {
    for (sent, unacknowledged, is_connected, is_disproved) in [
        (10, 0, true, false),
        (11, 0, true, true),
        (11, 1, true, false),
        (11, 0, false, false),
        (RECEIVE_BUFFER + 5, 5, true, false),
        (RECEIVE_BUFFER + 6, 5, false, true),
    ] {
        assert_eq!(
            hung_up(sent).judge(LATE, || unacknowledged, || is_connected),
            is_disproved.then_some(Finding::OnlyReceives),
            "{sent} {unacknowledged} {is_connected}"
        );
    }
}

#[test]
fn a_hang_up_is_final_when_the_connection_ends() {
    let reset = Watched {
        is_server_reset: true,
        end: Some(End::TargetReset),
        ..hung_up(2 * RECEIVE_BUFFER)
    };
    assert_eq!(judge(reset, LATE), Some(Finding::EndedAfterHangUp));
}

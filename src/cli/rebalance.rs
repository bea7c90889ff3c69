//! `tcpffee sticks rebalance`. `control::rebalance` describes its requests.

use std::process::ExitCode;

use super::client::{Failure, RunningProcess};
use super::output::Progress;
use crate::config::StateDir;
use crate::control::action::Action;
use crate::control::rebalance::{Rebalance, RebalanceProgress, RebalanceStep};

pub(super) fn rebalance(state: &StateDir, arguments: Rebalance) -> ExitCode {
    run_steps(&RunningProcess::new(state), arguments).unwrap_or_else(|failure| failure.print())
}

fn run_steps(process: &RunningProcess, arguments: Rebalance) -> Result<ExitCode, Failure> {
    let (mut step, mut progress) = (RebalanceStep::first(arguments), Progress::new());
    loop {
        let mut response = process.request(Action::SticksRebalance(step), &mut |_| {})?;
        let Some(data) = response.data.take() else {
            return Ok(process.print_result(&response));
        };
        let RebalanceProgress {
            run,
            moved,
            left,
            pause,
        } = serde_json::from_value(data)
            .map_err(|error| Failure::bad_response("sticks rebalance", &error))?;
        progress.show(format_args!("moved {moved} of {} clients", moved + left));
        std::thread::sleep(pause);
        step = RebalanceStep::Continue { run };
    }
}

//! `tcpffee sticks export`: writes all sticks to standard output, in the format of `sticks import`.

use std::io::{self, ErrorKind, IsTerminal};
use std::process::ExitCode;

use super::Exit;
use super::client::{Failure, RunningProcess};
use super::output::{Progress, try_print};
use crate::config::StateDir;
use crate::control::command::Query;
use crate::control::stick_line::ExportPage;

pub(crate) fn export(state: &StateDir) -> ExitCode {
    write_pages(&RunningProcess::new(state)).map_or_else(|it| it.print(), |()| Exit::Done.into())
}

fn write_pages(process: &RunningProcess) -> Result<(), Failure> {
    let mut progress = Progress::new();
    let (mut after, mut done) = (None, 0);
    loop {
        let page: ExportPage = process.ask(Query::SticksExport { after })?;
        match try_print(&page.text) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
            Err(error) => {
                return Err(Failure::refused([format!(
                    "the export is incomplete: {error}"
                )]));
            }
            Ok(()) if page.next.is_none() => return Ok(()),
            Ok(()) => after = page.next,
        }
        done += page.text.lines().count();
        if !io::stdout().is_terminal() {
            progress.show(format_args!("exported {done} of {} sticks", page.total));
        }
    }
}

//! The terminal while `cygnet top` fills it. It is restored at the end, also after an error or a panic.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, stdin, stdout};
use std::mem::ManuallyDrop;
use std::os::fd::AsFd;

use ratatui::backend::CrosstermBackend;
use ratatui::crossterm::terminal::{
    Clear, ClearType, EnterAlternateScreen, LeaveAlternateScreen, disable_raw_mode, enable_raw_mode,
};
use ratatui::crossterm::{cursor, execute};
use ratatui::layout::Rect;
use ratatui::{Frame, Terminal, TerminalOptions, Viewport};
use rustix::termios::tcgetwinsize;

/// The columns and lines of a terminal that reports no size, such as a serial console.
const DEFAULT_SIZE: (u16, u16) = (80, 24);

pub(super) struct FullScreen {
    /// Its destructor would print an error, and so panic, if the terminal has gone.
    terminal: ManuallyDrop<Terminal<CrosstermBackend<BufWriter<File>>>>,
    area: Rect,
    /// False if standard input is no terminal, or belongs to another job.
    pub(super) has_keyboard: bool,
}

impl FullScreen {
    pub(super) fn open() -> io::Result<Self> {
        let (area, backend) = (area(), CrosstermBackend::new(BufWriter::new(output()?)));
        let terminal = Terminal::with_options(backend, TerminalOptions { viewport: Viewport::Fixed(area) })?;
        let has_keyboard = stdin().is_terminal() && !is_in_background();
        let mut screen = Self { terminal: ManuallyDrop::new(terminal), area, has_keyboard };
        // The message of a panic would vanish with the alternate screen.
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            restore();
            report(panic);
        }));
        if has_keyboard {
            enable_raw_mode()?;
        }
        execute!(screen.terminal.backend_mut(), EnterAlternateScreen, Clear(ClearType::All))?;
        Ok(screen)
    }

    pub(super) fn height(&self) -> u16 {
        self.area.height
    }

    /// Draws at the terminal's present size. `repaint`: also the cells that have not changed.
    pub(super) fn draw(&mut self, repaint: bool, draw: impl FnOnce(&mut Frame<'_>)) -> io::Result<()> {
        if std::mem::replace(&mut self.area, area()) != self.area || repaint {
            self.terminal.resize(self.area)?;
        }
        self.terminal.draw(draw).map(drop)
    }
}

impl Drop for FullScreen {
    fn drop(&mut self) {
        restore();
    }
}

/// Errors are ignored, because the terminal may have gone.
fn restore() {
    let _ = output().and_then(|mut output| execute!(output, LeaveAlternateScreen, cursor::Show));
    let _ = disable_raw_mode();
}

/// Standard output without its lock, which the main thread holds.
fn output() -> io::Result<File> {
    Ok(stdout().as_fd().try_clone_to_owned()?.into())
}

fn area() -> Rect {
    let size = tcgetwinsize(stdout()).ok().map(|size| (size.ws_col, size.ws_row));
    let (width, height) = size.filter(|(width, height)| *width > 0 && *height > 0).unwrap_or(DEFAULT_SIZE);
    Rect::new(0, 0, width, height)
}

/// The kernel stops a background job that changes its terminal. Compares `pgrp` and `tpgid` of proc_pid_stat(5).
fn is_in_background() -> bool {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    matches!(fields[..], [_, _, group, _, _, foreground, ..] if foreground != "-1" && foreground != group)
}

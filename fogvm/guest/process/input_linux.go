package process

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// OpenTerminal makes a pseudo-terminal pair, as posix_openpt(3) does. Closing master interrupts a blocked read.
func OpenTerminal() (master, slave *os.File, err error) {
	fd, err := unix.Open("/dev/ptmx", unix.O_RDWR|unix.O_NOCTTY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("open /dev/ptmx: %w", err)
	}
	master = os.NewFile(uintptr(fd), "/dev/ptmx")
	if err := unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0); err != nil {
		return nil, nil, errors.Join(fmt.Errorf("unlock terminal: %w", err), master.Close())
	}
	n, err := unix.IoctlGetInt(fd, unix.TIOCGPTN)
	if err == nil {
		slave, err = os.OpenFile("/dev/pts/"+strconv.Itoa(n), os.O_RDWR|unix.O_NOCTTY, 0)
	}
	if err != nil {
		return nil, nil, errors.Join(err, master.Close())
	}
	return master, slave, nil
}

// openEndlessInput returns a pipe on which a read waits for ever, because the reader is its only writer.
func openEndlessInput() (*os.File, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer r.Close()
	defer w.Close()
	return os.OpenFile(fmt.Sprintf("/proc/self/fd/%d", r.Fd()), os.O_RDWR, 0)
}

// openLoggedTerminal returns a terminal on which nobody types. Its output goes to out until the last process has closed
// the terminal. The caller may close out at once.
func openLoggedTerminal(out *os.File) (*os.File, error) {
	fd, err := unix.FcntlInt(out.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	log := os.NewFile(uintptr(fd), out.Name())
	master, slave, err := OpenTerminal()
	if err != nil {
		return nil, errors.Join(err, log.Close())
	}
	go func() {
		defer log.Close()
		defer master.Close()
		_, _ = io.Copy(log, master) // EIO is how a terminal ends
	}()
	modes, err := unix.IoctlGetTermios(int(slave.Fd()), unix.TCGETS)
	if err == nil {
		modes.Oflag &^= unix.ONLCR // a log has plain line ends
		err = errors.Join(
			unix.IoctlSetTermios(int(slave.Fd()), unix.TCSETS, modes),
			unix.IoctlSetWinsize(int(slave.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Row: 24, Col: 80}),
			slave.Chmod(0o666), // the program may change its user, and then open /dev/stdout
		)
	}
	if err != nil {
		return nil, errors.Join(err, slave.Close())
	}
	return slave, nil
}

package guest

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"

	"github.com/formthefog/formation/store/run"
)

// The ulimits and the umask of a service must not bind the agent. So a helper sets them, and then becomes the program.

// limitsLauncher returns the process.Command.Launcher for the programs of a service, or nil.
func limitsLauncher(s run.Settings) []string {
	if len(s.Ulimits) == 0 && s.Umask == "" {
		return nil
	}
	var limits []string
	for _, u := range s.Ulimits {
		limits = append(limits, fmt.Sprintf("%d %d %d", u.Resource(), u.Soft, u.Hard))
	}
	return []string{toolPath(limitsHelper), s.Umask, strings.Join(limits, "\n")}
}

// raiseHardLimits lets the helper set the limits without being root.
func raiseHardLimits(all []run.Ulimit) error {
	for _, u := range all {
		var now syscall.Rlimit
		err := syscall.Getrlimit(u.Resource(), &now)
		if err == nil && uint64(u.Hard) > now.Max {
			if u.Resource() == syscall.RLIMIT_NOFILE {
				err = allowOpenFiles(u.Hard)
			}
			err = errors.Join(err, syscall.Setrlimit(u.Resource(), &syscall.Rlimit{Cur: now.Cur, Max: uint64(u.Hard)}))
		}
		if err != nil {
			return fmt.Errorf("ulimits: the VM's kernel refuses %s: %w", u, err)
		}
	}
	return nil
}

// allowOpenFiles raises the kernel's ceiling for nofile. Another service of the VM may have raised it further.
func allowOpenFiles(count int64) error {
	const path = "/proc/sys/fs/nr_open"
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if ceiling, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64); err != nil || ceiling >= count {
		return err
	}
	return os.WriteFile(path, []byte(strconv.FormatInt(count, 10)), 0)
}

// execWithLimits is the helper. args are those of limitsLauncher, then the program's path and its argv. It returns only on error.
func execWithLimits(args []string) error {
	if len(args) < 4 {
		return errors.New("only the agent starts this program")
	}
	if args[0] != "" {
		mask, err := strconv.ParseUint(args[0], 8, 9)
		if err != nil {
			return err
		}
		syscall.Umask(int(mask))
	}
	for line := range strings.Lines(args[1]) {
		var resource int
		var soft, hard int64
		if _, err := fmt.Sscan(line, &resource, &soft, &hard); err != nil {
			return err
		}
		if err := syscall.Setrlimit(resource, &syscall.Rlimit{Cur: uint64(soft), Max: uint64(hard)}); err != nil {
			return fmt.Errorf("set limit %d: %w", resource, err)
		}
	}
	return fmt.Errorf("start %s: %w", args[2], syscall.Exec(args[2], args[3:], os.Environ()))
}

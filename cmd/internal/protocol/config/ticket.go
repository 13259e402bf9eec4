package config

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
)

// maxTicket limits a ticket file, in bytes.
const maxTicket = 64 << 10

// readTicket reads the ticket from JoinFile into Join. A node needs its ticket only once, so the
// caller decides whether a missing file matters. A "-" before the path marks the file as optional,
// as in systemd units; JoinFile is then cleared unless the file is used.
func (c *Config) readTicket() error {
	if path, may := strings.CutPrefix(c.JoinFile, "-"); may {
		c.JoinFile = ""
		f, err := os.Open(path)
		switch {
		case c.Join != "" || c.Network != "" || errors.Is(err, fs.ErrNotExist):
		case errors.Is(err, fs.ErrPermission):
			c.warnings = append(c.warnings, fmt.Sprintf("join-file: this user may not read %s, so the node does not use its ticket", path))
		default:
			c.JoinFile = path
		}
		if err == nil {
			_ = f.Close() // nothing was written
		}
	}
	if c.JoinFile == "" {
		return nil
	}
	if c.Join != "" {
		return errors.New("join-file: join also has a ticket; set only one of them")
	}
	f, err := os.Open(c.JoinFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("join-file: %w", err)
	}
	b, err := io.ReadAll(io.LimitReader(f, maxTicket+1))
	if err = errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("join-file: %w", err)
	}
	text := strings.TrimSpace(strings.TrimPrefix(string(b), "\ufeff"))
	switch {
	case len(b) > maxTicket:
		return fmt.Errorf("join-file: %s is larger than any ticket", c.JoinFile)
	case text == "":
		return fmt.Errorf("join-file: %s is empty; it needs the ticket that form net invite --role node prints", c.JoinFile)
	}
	c.Join = text
	return nil
}

package rootshell

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/shellword"
)

// environment makes every server's shell alike.
const environment = "export LC_ALL=C PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin; umask 022; cd /\n"

// login prints how this user becomes root, and then the address that ssh has connected to.
const login = `if [ "$(id -u)" = 0 ]; then way=root
elif ! command -v sudo >/dev/null; then way=none
elif sudo -n /bin/sh -c : </dev/null >/dev/null 2>&1 || ! command -v script >/dev/null; then way=sudo
else way=terminal; fi
set -- ${SSH_CONNECTION:-}
printf '\n%%s %%s\n' %s "$way ${3:-}"
`

func (s *Shell) becomeRoot(ctx context.Context, password func(attempt int) (string, error)) error {
	defer context.AfterFunc(ctx, s.kill)()
	_ = s.send("# step login\n" + environment + fmt.Sprintf(login, s.mark)) // if ssh has ended, its output says why
	banner, answer, err := s.receive(nil)
	if ctx.Err() != nil {
		return ctx.Err()
	} else if errors.Is(err, ErrLost) {
		s.Close()
		check := "check the server's address, and that this gives you a shell"
		if strings.Contains(s.errors.text, "Host key verification failed") { // ssh has one exit code for all failures
			check = "check the server's host key, and accept it there"
		}
		return usererr.Errorf(api.ExitUnreachable, "cannot log in to %s%s", s.Target, Excerpt(banner+s.errors.text)).
			Hint("%s: %s", check, s.Target.LoginCommand())
	} else if err != nil {
		return err
	}
	way, address, _ := strings.Cut(answer, " ")
	s.Address = address
	switch way {
	case "root":
		return nil
	case "none":
		return usererr.Errorf(api.ExitNotAllowed, "the user of %s is not root, and the server has no sudo", s.Target).Hint("log in as root@%s", s.Target.Host)
	}
	err = s.runSudo(way == "terminal", password)
	if ctx.Err() == nil {
		return err
	}
	return ctx.Err()
}

// runSudo replaces the shell by one of root. It sends the password only when sudo asks for it.
func (s *Shell) runSudo(withTerminal bool, password func(attempt int) (string, error)) error {
	// sudo quotes a command that it forbids. The backslash keeps the mark out of that message.
	sudo := fmt.Sprintf("exec sudo -S -p %s /bin/sh -c %s", shellword.Quote(s.mark+" password\n"), shellword.Quote("echo; echo "+s.mark+`\ root; exec /bin/sh`))
	command := sudo + " 2>&1"
	if withTerminal {
		// sudo's requiretty wants a controlling terminal. script provides one, and the data bypasses it.
		command = fmt.Sprintf("SHELL=/bin/sh exec script -qec %s /dev/null 3<&0 4>&1 </dev/null >/dev/null", shellword.Quote(sudo+" <&3 >&4 2>&4"))
	}
	err := s.send("# step sudo\n" + command + "\n")
	said := ""
	for attempt := 1; err == nil; attempt++ {
		var word string
		if said, word, err = s.receive(nil); err != nil {
			break
		} else if word == "root" {
			return s.send(environment)
		}
		text, askErr := password(attempt)
		if askErr != nil {
			return askErr
		} else if strings.ContainsAny(text, "\r\n") {
			return usererr.Errorf(api.ExitUsage, "sudo's password has more than one line")
		}
		err = s.send(text + "\n")
	}
	if !errors.Is(err, ErrLost) {
		return err
	}
	s.Close()
	if strings.TrimSpace(said) == "" {
		return usererr.Errorf(api.ExitUnreachable, "ssh to %s: %w%s", s.Target, err, Excerpt(s.errors.text)).Hint("repeat the command")
	}
	return usererr.Errorf(api.ExitNotAllowed, "sudo on %s does not give a root shell%s", s.Target, Excerpt(said)).
		Hint("log in as root, or as a user who may run: sudo sh")
}

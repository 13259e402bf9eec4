package login

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"golang.org/x/crypto/ssh"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/shellword"
)

// KeysDir has one authorized_keys file per user. It is on a tmpfs, because the owner's keys come
// from the spec and must not end up in a committed pack.
const KeysDir = "/run/formation/authorized_keys.d"

// SSHDConfig returns a drop-in that must sort first: sshd uses the first value of each keyword.
func SSHDConfig(cfg guestwire.Config, env Environment) string {
	var b strings.Builder
	b.WriteString("# Written at each boot by the guest agent.\n")
	fmt.Fprintf(&b, "HostKey %s\n", guestwire.HostKeyPath)
	b.WriteString("UsePAM yes\nUseDNS no\nPasswordAuthentication no\nKbdInteractiveAuthentication no\nPubkeyAuthentication yes\nStrictModes yes\n")
	fmt.Fprintf(&b, "AuthorizedKeysFile .ssh/authorized_keys %s/%%u\n", KeysDir)
	if allowsRootLogin(cfg.Users) {
		b.WriteString("PermitRootLogin prohibit-password\n")
	} else {
		b.WriteString("PermitRootLogin no\n")
	}
	// PAM reads only /etc/environment, which cannot express every value.
	b.WriteString(strings.TrimPrefix(setEnv(env.system), "\t"))
	password := map[string]bool{}
	for _, u := range cfg.Users {
		password[u.Name] = u.SSHPasswordAuth && u.PasswordHash != "" && !u.LockPasswd
	}
	for name := range env.users {
		if _, ours := password[name]; !ours {
			password[name] = false // a user of the image
		}
	}
	for _, name := range slices.Sorted(maps.Keys(password)) {
		set := ""
		if own := env.users[name]; len(own) > 0 {
			// SetEnv in a Match block replaces the global SetEnv completely.
			all := maps.Clone(env.system)
			maps.Copy(all, own)
			set = setEnv(all)
		}
		if !password[name] && set == "" {
			continue
		}
		fmt.Fprintf(&b, "Match User %s\n", name)
		if password[name] {
			b.WriteString("\tPasswordAuthentication yes\n")
		}
		b.WriteString(set)
	}
	return b.String()
}

// ForSession returns two texts that give a user's sessions the program's variables and secrets ("K=V"): a block
// for sshd, with the number of its variables, and a script for login shells.
func (e Environment) ForSession(user string, cfg guestwire.Config, secrets []string) (block string, variables int, script string) {
	all := map[string]string{}
	maps.Copy(all, e.system)
	maps.Copy(all, e.users[user])
	for _, kv := range append(e.programVariables(cfg), secrets...) {
		if k, v, _ := strings.Cut(kv, "="); ValidEnvKey.MatchString(k) {
			all[k] = v
			script += "export " + k + "=" + shellword.Quote(v) + "\n"
		}
	}
	return "Match User " + user + "\n" + setEnv(all), len(all), script
}

// allowsRootLogin reports whether root may log in by key: if a user allows it, or there is no user.
func allowsRootLogin(users []guestwire.User) bool {
	return len(users) == 0 || slices.ContainsFunc(users, func(u guestwire.User) bool { return !u.DisableRoot })
}

// setEnv returns a SetEnv line, of which sshd uses only one. sshd splits the line like a shell:
// inside double quotes, only \ and " need a backslash.
func setEnv(m map[string]string) string {
	var b strings.Builder
	for _, kv := range EnvList(m) {
		if strings.ContainsAny(kv, "\n\r") {
			continue // this file cannot express it; the profile sets it
		}
		b.WriteString(` "` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(kv) + `"`)
	}
	if b.Len() == 0 {
		return ""
	}
	return "\tSetEnv" + b.String() + "\n"
}

// KeyFiles returns the authorized_keys content for each user who may log in.
func KeyFiles(users []guestwire.User, owner []string) map[string]string {
	lists := map[string][][]string{}
	if allowsRootLogin(users) {
		lists["root"] = nil
	}
	for _, u := range users {
		lists[u.Name] = append(lists[u.Name], u.SSHKeys)
	}
	files := map[string]string{}
	for name, own := range lists {
		files[name] = authorizedKeys(append(own, owner)...)
	}
	return files
}

// authorizedKeys returns the content of one user's file. It drops invalid lines, and options such
// as command=: only the pack's author may set those, in the image.
func authorizedKeys(lists ...[]string) string {
	var b strings.Builder
	seen := map[string]bool{}
	for _, l := range lists {
		for _, line := range l {
			key, comment, _, _, err := ssh.ParseAuthorizedKey([]byte(line))
			if err != nil {
				continue
			}
			out := strings.TrimSpace(string(ssh.MarshalAuthorizedKey(key)))
			if seen[out] {
				continue
			}
			seen[out] = true
			b.WriteString(out)
			if comment != "" && !strings.ContainsAny(comment, "\n\r") {
				b.WriteString(" " + comment)
			}
			b.WriteString("\n")
		}
	}
	return b.String()
}

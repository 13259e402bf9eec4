package formfile

import (
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
)

var (
	userName = regexp.MustCompile(`^[a-z_][a-z0-9_-]{0,31}$`)
	// The guest accepts no other characters.
	cryptHash   = regexp.MustCompile(`^\$(6|5|y|2[aby]|7|gy)\$[A-Za-z0-9./$=,_+-]{8,}$`)
	cryptPrefix = regexp.MustCompile(`^\$(6|5|y|2[aby]|7|gy)\$`)
)

var userKeys = []string{
	"username", "passwd", "sudo", "ssh_authorized_keys", "lock_passwd", "shell",
	"ssh_pwauth", "disable_root", "chpasswd_expire", "groups",
}

// keySynonyms maps the keys of other tools to USER keys.
var keySynonyms = map[string]string{
	"name": "username", "user": "username", "login": "username",
	"password": "passwd", "pass": "passwd",
	"ssh_keys": "ssh_authorized_keys", "ssh_key": "ssh_authorized_keys", "authorized_keys": "ssh_authorized_keys",
}

// suggestUserKey is DidYouMean for a USER key.
func suggestUserKey(key string) string {
	names := slices.AppendSeq(slices.Clone(userKeys), maps.Keys(keySynonyms))
	slices.Sort(names)
	s := closestMatch(key, names)
	if s == "" {
		return ""
	}
	return "; did you mean " + cmp.Or(keySynonyms[s], s) + "?"
}

// parseUser parses key:value words, which create an account, or a Dockerfile-style USER, which
// selects one. A word without a colon may use = instead.
func (p *parser) parseUser(in *instr) {
	ws, ok := p.splitWords(in.line, in.args, wordSyntax{allowTypographic: true})
	if !ok {
		return
	}
	u := User{Pos: in.startPos(), Shell: DefaultShell, DisableRoot: true}
	if p.image != nil {
		u.Shell = "/bin/sh" // many images have no bash
	}
	errs := len(p.errs)
	seen := map[string]word{}
	unclear := false // a word that may be the username was not understood
	if len(ws) == 1 && p.parseRunAsUser(in, ws[0]) {
		return
	}
	for _, w := range ws {
		if p.hasMaxErrors() {
			return
		}
		sep := strings.IndexByte(w.text, ':')
		if sep < 0 {
			sep = strings.IndexByte(w.text, '=')
		}
		if sep <= 0 {
			if strings.HasPrefix(w.text, "$") {
				p.errorf(in.posAt(w.off), "USER %s: no ENV above sets this variable", quoteShort(w.text)).hint("ENV %s=app", strings.Trim(w.text, "${}"))
				return
			}
			n := p.errorf(in.posAt(w.off), "USER %s is not key:value", quoteShort(w.text))
			if len(ws) == 1 {
				n.hint("USER username:alice creates an account, and USER alice runs later commands as alice")
				return
			}
			n.hint(`a value with spaces needs double quotes: ssh_authorized_keys:"ssh-ed25519 AAAA…"`)
			unclear = true
			continue
		}
		key, value := w.text[:sep], w.dropPrefix(sep+1)
		if !slices.Contains(userKeys, key) {
			p.errorf(in.posAt(w.off), "USER has no key %s%s", quoteShort(key), suggestUserKey(key)).
				hint("one of %s", strings.Join(userKeys, ", "))
			unclear = true
			continue
		}
		if _, twice := seen[key]; twice {
			p.errorf(in.posAt(w.off), "USER has %s twice", key)
			continue
		}
		seen[key] = value
		p.setUserKey(in, &u, key, value)
	}
	if _, ok := seen["username"]; !ok && !unclear {
		p.errorf(in.startPos(), "USER needs a username").hint("USER username:alice")
	}
	if len(p.errs) == errs {
		p.addUser(in, u, seen)
	}
}

func (p *parser) addUser(in *instr, u User, seen map[string]word) {
	namePos := in.posAt(seen["username"].off)
	for _, have := range p.file.Users {
		if have.Username == u.Username {
			p.errorf(namePos, "USER %s is given twice; the first is at line %d", u.Username, have.Pos.Line)
			return
		}
	}
	if u.Username == "root" && u.DisableRoot {
		p.errorf(namePos, "USER root contradicts disable_root:true, the default").hint("add disable_root:false, or use another name with sudo:true")
		return
	}
	if u.Username == "root" && u.Sudo {
		p.errorf(in.posAt(seen["sudo"].off), "USER root needs no sudo").hint("omit sudo")
		return
	}
	if len(p.file.Users) == MaxUsers {
		p.errorf(in.startPos(), "more than %d users", MaxUsers)
		return
	}
	if u.Password != "" {
		p.warnf(in.posAt(seen["passwd"].off), "the password of %s is written in the Formfile, and its hash will be readable in the pack: prefer ssh_authorized_keys",
			u.Username)
	}
	if u.SSHPwauth && u.Password == "" && u.PasswordHash == "" {
		p.warnf(in.posAt(seen["ssh_pwauth"].off), "ssh_pwauth has no effect: %s has no passwd", u.Username)
	}
	p.file.Users = append(p.file.Users, u)
}

func (p *parser) setUserKey(in *instr, u *User, key string, w word) {
	pos := in.posAt(w.off)
	switch key {
	case "username":
		if !userName.MatchString(w.text) {
			p.errorf(pos, "username %s: 1–32 characters of a–z, 0–9, _ and -, starting with a letter or _", quoteShort(w.text))
		}
		u.Username = w.text
	case "passwd":
		switch {
		case w.text == "":
			p.errorf(pos, "passwd is empty").hint("omit passwd for an account without a password")
		case len(w.text) > 256:
			p.errorf(pos, "passwd is longer than 256 bytes")
		case cryptHash.MatchString(w.text):
			u.PasswordHash = Secret(w.text)
		case cryptPrefix.MatchString(w.text):
			p.errorf(pos, "passwd starts like a crypt(3) hash, but the rest is not a valid hash").hint("create a hash with openssl passwd -6")
		default:
			u.Password = Secret(w.text)
		}
	case "ssh_authorized_keys":
		u.SSHKeys = p.parseSSHKeys(in, w)
	case "shell":
		if !path.IsAbs(w.text) || path.Clean(w.text) != w.text || strings.ContainsAny(w.text, ": ") || len(w.text) > 255 {
			p.errorf(pos, "shell %s is not an absolute path", quoteShort(w.text)).hint("shell:/bin/bash")
		}
		u.Shell = w.text
	case "groups":
		u.Groups = p.parseGroups(in, w)
	default:
		b, ok := parseBool(w.text)
		if !ok {
			p.errorf(pos, "%s must be true or false, not %s%s", key, quoteShort(w.text), DidYouMean(w.text, []string{"true", "false", "yes", "no"}))
		}
		flags := map[string]*bool{
			"sudo": &u.Sudo, "lock_passwd": &u.LockPassword, "ssh_pwauth": &u.SSHPwauth,
			"disable_root": &u.DisableRoot, "chpasswd_expire": &u.ExpirePasswd,
		}
		*flags[key] = b
	}
}

func parseBool(s string) (v, ok bool) {
	switch strings.ToLower(s) {
	case "true", "yes", "1", "on":
		return true, true
	case "false", "no", "0", "off":
		return false, true
	}
	return false, false
}

func (p *parser) parseGroups(in *instr, w word) []string {
	var out []string
	off := 0
	for g := range strings.SplitSeq(w.text, ",") {
		if t := strings.TrimSpace(g); !userName.MatchString(t) {
			p.errorf(in.posAt(w.offsetAfter(off)), "%s is not a group name", quoteShort(g))
		} else if !slices.Contains(out, t) {
			out = append(out, t)
		}
		if len(out) > MaxUsers {
			p.errorf(in.posAt(w.off), "more than %d groups", MaxUsers)
		}
		if len(out) > MaxUsers || p.hasMaxErrors() {
			return nil
		}
		off += len(g) + 1
	}
	return out
}

// parseSSHKeys reads a comma-separated list of public keys. An invalid key grants no access, so it
// causes only a warning.
func (p *parser) parseSSHKeys(in *instr, w word) []string {
	var out []string
	for k := range strings.SplitSeq(w.text, ",") {
		k = strings.TrimSpace(k)
		if k == "" {
			continue
		}
		if len(k) > MaxValueBytes {
			p.errorf(in.posAt(w.off), "an SSH key is longer than %d bytes", MaxValueBytes)
			return nil
		}
		if !validSSHKey(k) {
			p.warnf(in.posAt(w.off), "%s is not an OpenSSH public key: sshd will ignore it", quoteShort(k))
		}
		if out = append(out, k); len(out) > MaxSSHKeys {
			p.errorf(in.posAt(w.off), "more than %d SSH keys", MaxSSHKeys)
			return nil
		}
	}
	if len(out) == 0 {
		p.errorf(in.posAt(w.off), "ssh_authorized_keys is empty")
	}
	return out
}

// validSSHKey reports whether s is "TYPE BASE64 [comment]" and the blob repeats the type.
func validSSHKey(s string) bool {
	f := strings.Fields(s)
	if len(f) < 2 {
		return false
	}
	blob, err := base64.StdEncoding.DecodeString(f[1])
	if err != nil || len(blob) < 4 {
		return false
	}
	n := binary.BigEndian.Uint32(blob)
	return uint64(n) <= uint64(len(blob)-4) && string(blob[4:4+n]) == f[0]
}

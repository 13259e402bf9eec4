package build

import (
	"errors"
	"strings"
	"testing"
)

// A step may use the accounts of USER, which exist only once the instance starts. The layer
// contains none of them.
func TestStepsBorrowAccounts(t *testing.T) {
	cache := cacheDir(t)
	for _, c := range []struct{ name, lines, want string }{
		{"a folder for a user", "USER username:bob\nRUN mkdir data && chown bob:bob data", "d0755 1001:1001 data\n"},
		{"the second of two users", "USER username:bob\nUSER username:eve\nRUN touch /x && chown eve /x", "-0644 1002:0 x\n"},
		{"a step that makes another account", "USER username:bob\nRUN touch /x && chown bob /x && echo web:x:1500:1500::/:/bin/sh >>/etc/passwd",
			"d0755 etc\n-0755 etc/passwd\n-0644 1001:0 x\n"},
		{"a step that makes the account itself", "USER username:bob\nRUN ! grep -q bob /etc/passwd && echo bob:x:1700:50::/:/bin/sh >>/etc/passwd && touch /x && chown bob /x",
			"d0755 etc\n-0755 etc/passwd\n-0644 1700:0 x\n"},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, res := copied(t, cache, nil, "NOCOPY\n"+c.lines+"\n")
			if got != c.want {
				t.Errorf("got:\n%s\nwant:\n%s", got, c.want)
			}
			if !strings.Contains(got, "etc/passwd") {
				return
			}
			p := newProject(t, map[string]string{"Formfile": "NAME a\nNOCOPY\n" + c.lines + "\nRUN cat /etc/passwd\n"})
			p.opts.CacheDir = cache
			p.mustBuild()
			if text := p.out.output.String(); !strings.Contains(text, "\ntaken:x:1000") || strings.Contains(text, "bob:x:1001") || strings.Contains(text, "web:x:1500") == strings.Contains(text, "bob:x:1700") {
				t.Errorf("%d layers; /etc/passwd has the wrong accounts:\n%s", len(res.Layers), text)
			}
		})
	}
}

// Once a step's files use an ID, the user keeps it, also with a cached step.
func TestBorrowedIDsArePinned(t *testing.T) {
	p := newProject(t, map[string]string{"Formfile": "NAME a\nNOCOPY\nUSER username:bob\nRUN touch /x && chown bob /x\nRUN echo bob:x:1700:50::/:/bin/sh >>/etc/passwd\n"})
	for range 2 {
		if _, err := p.build(); err == nil || !strings.Contains(err.Error(), "a step gave user bob the IDs 1700:50 after files were created for 1001:1001") {
			t.Errorf("%v", err)
		}
	}
}

// For example, a database that a RUN starts needs its folder in /run.
func TestStepsBorrowFolders(t *testing.T) {
	p := newProject(t, map[string]string{"app.conf": "d /run/app 0750 www-data staff -\n",
		"Formfile": "NAME a\nCOPY app.conf /usr/lib/tmpfiles.d/\nRUN echo try; echo 1 >/run/app/pid && stat -c %a:%u:%g /run/app\n"})
	p.mustBuild()
	if text := p.out.output.String(); strings.Count(text, "try\n") != 2 || !strings.Contains(text, "750:33:50\n") {
		t.Errorf("%s", text)
	}
	p.write(map[string]string{"Formfile": "NAME a\nCOPY app.conf /usr/lib/tmpfiles.d/\nRUN echo once more; echo 1 >/run/other/pid\n"})
	var failed *StepError
	if _, err := p.build(); !errors.As(err, &failed) || strings.Count(p.out.output.String(), "once more\n") != 2 {
		t.Errorf("%v\n%s", err, p.out.output.String())
	}
}

func TestUnknownUserFailsWithoutRetry(t *testing.T) {
	p := newProject(t, map[string]string{"Formfile": "NAME a\nNOCOPY\nUSER username:bob\nRUN echo try; touch /x; chown bobby /x\n"})
	_, err := p.build()
	var failed *StepError
	if !errors.As(err, &failed) || !strings.Contains(failed.Tail, "bobby") || strings.Count(p.out.output.String(), "try") != 1 {
		t.Errorf("%v\n%s", err, p.out.output.String())
	}
}

func TestMissingUsers(t *testing.T) {
	s := &plannedStep{users: accounts{Users: map[string]account{"app": {1000, 1000}, "web-1": {1001, 1001}}}}
	for said, want := range map[string]string{
		"chown: invalid user: ‘app’": "app", "chown: invalid group: ‘root:web-1’": "web-1", "chown: unknown user/group app:app": "app",
		"install: invalid user ‘app’": "app", "id: ‘app’: no such user": "app", "usermod: user 'app' does not exist": "app",
		"runuser: user app does not exist or the user entry does not contain all the required fields": "app",
		"KeyError: \"getpwnam(): name not found: 'app'\"":                                             "app",
		"chown: invalid user: ‘apps’":                                                                 "", "sh: 1: app: not found": "", "ls: app: No such file or directory": "", "the file app does not exist": "",
	} {
		if got := strings.Join(s.missingUsers(&StepError{Tail: "building\n" + said + "\n"}), " "); got != want {
			t.Errorf("%s: %q, want %q", said, got, want)
		}
	}
	if got := s.missingUsers(errors.New("invalid user: app")); got != nil {
		t.Errorf("another error: %q", got)
	}
}

package build

import (
	"errors"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/testing/testtier"
)

const asUser = `NAME a
NOCOPY
USER username:bob groups:staff
RUN echo 'web:x:105:50::/srv:/bin/sh' >>/etc/passwd && chmod 777 /opt
USER web
RUN id && echo "$HOME $USER" >/dev/stdout && touch /opt/web
WORKDIR /site/data
RUN touch here
USER bob
RUN id && echo "$HOME $USER" && touch "$HOME/mine"
USER 7:staff
ENV HOME=/opt
RUN id && echo "$HOME $USER"
USER root
RUN id && touch /x
USER web
`

// Later steps get the user's IDs, groups, home and folders, also in a build without root.
func TestStepsRunAsUser(t *testing.T) {
	testtier.NeedSlow(t)
	p := newProject(t, map[string]string{"Formfile": asUser})
	res := p.mustBuild()
	said := p.out.output.String()
	for _, want := range []string{
		"uid=105(web) gid=50(staff)", "/srv web\n",
		"uid=1001(bob) gid=1001(bob) groups=1001(bob),50(staff)", "/home/bob bob\n",
		"uid=7 gid=50(staff) groups=50(staff)\n/opt 7\n",
		"uid=0(root)",
	} {
		if !strings.Contains(said, want) {
			t.Errorf("no %q in\n%s", want, said)
		}
	}
	if res.Root.Run.User != "web" {
		t.Errorf("the pack runs as %q, want web", res.Root.Run.User)
	}
	mine := strings.Join(roots(res.Layers), " ")
	if os.Geteuid() != 0 { // without root the test cannot see the owners in a layer
		t.Log("layers:", mine)
		return
	}
	var files strings.Builder
	for _, e := range res.Layers {
		files.WriteString(p.list(e))
	}
	for _, want := range []string{
		"-0644 105:50 opt/web\n", "d0755 105:50 site\n", "d0755 105:50 site/data\n", "-0644 105:50 site/data/here\n",
		"d0755 1001:1001 home/bob\n", "-0644 1001:1001 home/bob/mine\n", "-0644 0:0 x\n",
	} {
		if !regexp.MustCompile(strings.ReplaceAll(regexp.QuoteMeta(want), " ", " .*")).MatchString(files.String()) {
			t.Errorf("no %q in\n%s", want, files.String())
		}
	}
	if out := asNobody(t, "TestStepsRunAsUser"); !strings.Contains(out, "layers: "+mine) {
		t.Errorf("as root: %s\nas nobody:\n%s", mine, out)
	}
}

// The error has the word's position, and explains how to create the account.
func TestUserWithoutAccount(t *testing.T) {
	for lines, want := range map[string]string{
		"USER app\nRUN true":          "Formfile:3:6: USER app: neither the image nor a USER of the Formfile has the name app; INSTALL its package or RUN useradd --system app before this USER, or write USER username:app for a login account",
		"USER app\nRUN useradd app":   "Formfile:3:6: USER app: neither the image nor a USER of the Formfile has the name app; line 4 seems to create it (RUN useradd app): move this USER below that line",
		"RUN true\nUSER app":          "Formfile:4:6: USER app: ",
		"USER www-data:web\nRUN true": "Formfile:3:6: USER www-data:web: neither the image nor a USER of the Formfile has the group web; to create it, write RUN groupadd --system web before this USER",
		"RUN echo b:x:7:7::/:/bin/sh >/etc/passwd\nUSER root\nUSER www-data\nRUN true": "Formfile:5:6: USER www-data: ",
	} {
		_, err := newProject(t, map[string]string{"Formfile": "NAME a\nNOCOPY\n" + lines + "\n"}).build()
		var at *ContextError
		if !errors.As(err, &at) || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%s:\n%v, want\n%s", lines, err, want)
		}
	}
}

func TestUserWithoutAccessToWorkdirIsReported(t *testing.T) {
	_, err := newProject(t, map[string]string{"Formfile": "NAME a\nNOCOPY\nRUN mkdir -m 700 /closed\nWORKDIR /closed\nUSER www-data\nRUN true\n"}).build()
	var failed *StepError
	if !errors.As(err, &failed) || !strings.Contains(failed.Tail, "USER may not run /bin/sh in /closed: permission denied") {
		t.Errorf("%v", err)
	}
}

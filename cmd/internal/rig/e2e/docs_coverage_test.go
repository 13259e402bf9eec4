package e2e

// This file needs no programs and has no tag, so make check runs its test.

import (
	"maps"
	"os"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/testing/doctest"
)

const repoRoot = "../../../.."

const docsFixturesFile = "testdata/docs_fixtures.md"

// docsNotRun lists the commands in the pages' blocks that TestE2EDocs does not run, by their first
// words, with the reason.
var docsNotRun = map[string]string{
	"make setup build":                "installs packages; scripts/test.sh runs both steps before the tests",
	"make demo":                       "installs packages and takes minutes; make fresh runs it",
	"make test":                       "runs these tests",
	"make deb":                        "compiles everything again; make fresh runs its script",
	"make release":                    "compiles for four platforms; TestTwoReleasesAreEqual runs it for a release",
	"make bench":                      "measures for minutes, and needs an idle host",
	"go run ./cmd/internal/rig/bench": "needs the checkout and Go's caches, which the test's hosts lack",
	"go test":                         "make check runs these tests",
	"FORMATION_SEQUENCES=":            "takes an hour; make check runs the first sequences",
	"FORMATION_STEPS=":                "needs the checkout and Go's caches",
	"form base build":                 "takes minutes; scripts/base.sh runs it before the tests",
	"form backups set --project":      "needs a compose project; the tests of formd back one up",
	"form restore /mnt/nas/nightly":   "needs a NAS and a second network, which the tests of formd have",
	"form backups set db --to s3:":    "needs a bucket; the tests of formd use a real S3 server",
	"form restore s3:":                "needs a bucket",
	"form node add":                   "needs a server; the tests of package servers run it",
	"form node rm":                    "needs a server",
	"form ui":                         "serves until it is stopped; the TestE2EConsole tests run it",
	"form sandbox serve":              "serves until it is stopped; TestE2ESandboxes runs it, with the page's example",
	"ssh -t -L 8700:":                 "needs a server",
	"sudo apt update":                 "changes the host",
	"sudo apt install":                "needs the package; make fresh installs it",
	"sudo systemctl":                  "needs systemd as process 1",
	"docker build":                    "needs Docker and a public registry; TestImages in scripts/package follows the Containerfiles",
	"ipfs dag":                        "needs kubo; TestE2EKubo runs it for a release",
	"docker run":                      "needs Docker",
	"docker exec":                     "needs Docker",
}

// notRunKey returns the command's key in docsNotRun, or "".
func notRunKey(c doctest.Command) string {
	for words := range docsNotRun {
		if strings.HasPrefix(c.Text, words) {
			return words
		}
	}
	return ""
}

// readDocsCommands returns the commands of all pages. After the directive "part NAME", the rest of a
// page counts as the page PAGE#NAME, so it gets its own hosts and fixtures.
func readDocsCommands(t *testing.T) (commands []doctest.Command) {
	parts := map[string]string{}
	for _, c := range doctest.Read(t, repoRoot) {
		if name, ok := strings.CutPrefix(c.Text, "part "); ok && c.Kind == doctest.Directive {
			parts[c.Page] = "#" + name
			continue
		}
		c.Page += parts[c.Page]
		commands = append(commands, c)
	}
	return commands
}

// readDocsFixtures returns, for each page that TestE2EDocs runs, the commands that prepare it.
func readDocsFixtures(t *testing.T) map[string][]doctest.Command {
	text, err := os.ReadFile(docsFixturesFile)
	if err != nil {
		t.Fatal(err)
	}
	byPage := map[string][]doctest.Command{}
	for _, c := range doctest.Parse(docsFixturesFile, string(text)) {
		for _, page := range c.Hosts {
			c.Hosts = nil
			byPage[page] = append(byPage[page], c)
		}
	}
	return byPage
}

func TestEveryDocumentedCommandIsRunOrListed(t *testing.T) {
	fixtures, unused := readDocsFixtures(t), maps.Clone(docsNotRun)
	var run, listed int
	for _, c := range readDocsCommands(t) {
		switch key := notRunKey(c); {
		case c.Kind != doctest.Block:
		case key != "":
			listed++
			delete(unused, key)
		case fixtures[c.Page] == nil:
			t.Errorf("%s: no test runs this; add the page to %s, or the command to docsNotRun", c, docsFixturesFile)
		default:
			run++
		}
	}
	t.Logf("%d commands are run, %d are listed in docsNotRun", run, listed)
	if len(unused) > 0 {
		t.Errorf("docsNotRun lists commands that are on no page: %v", unused)
	}
}

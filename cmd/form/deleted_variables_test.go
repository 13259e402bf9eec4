package main

import (
	"os"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/imagetest"
)

func TestAShipRemovesOnlyTheVariablesThatWereDeletedFromItsFile(t *testing.T) {
	u := newShipper(t, imagetest.NewRegistry())
	u.push("acme/web:1", "1")
	ship := func(file, text, says string) {
		t.Helper()
		u.write(file, text)
		u.wantMessage("ship acme/web:1 --hold 0s --no-wait --env-file "+file, api.ExitOK, says)
	}
	ship("a/.env", "KEY=1\nDEBUG=1\nMODE=old\n", "")
	ship("b/.env", "KEY=1\nMODE=new\n", "does not name: DEBUG")
	ship("a/.env", "", "does not name: DEBUG, KEY, MODE")
	ship("a/.env", "KEY=1\n", "loses the variable DEBUG")
	u.wantMessage("secret get web DEBUG", api.ExitNotFound)
	u.wantOutput("secret get web MODE", "new") // the file never had this value
}

func TestUpRemovesOnlyTheVariablesThatWereDeletedFromItsFiles(t *testing.T) {
	h := newComposeHome(t)
	h.setServices("web: {image: app:1, env_file: [web.env], environment: ['DEBUG=${DEBUG:-off}', 'KEY=${KEY}', 'TOKEN=${TOKEN}']}")
	writeProjectFile(t, ".env", "KEY=1\nDEBUG=on\n")
	writeProjectFile(t, "web.env", "A=1\nB=2\n")
	t.Setenv("TOKEN", "from-the-shell")
	h.expect("up -d", api.ExitOK, "web created")
	must(t, os.Unsetenv("TOKEN"))

	writeProjectFile(t, ".env", "")
	writeProjectFile(t, "web.env", "")
	h.expect("up -d", api.ExitOK, "web unchanged", "keeps its stored value")

	writeProjectFile(t, ".env", "KEY=1\n")
	writeProjectFile(t, "web.env", "A=1\n")
	h.expect("up -d", api.ExitOK, "web updated", "DEBUG loses its stored value", "B is removed")
	h.expect("secret get shop-web DEBUG", api.ExitOK, "off")
	h.expect("secret get shop-web B", api.ExitNotFound, "")
	h.expect("secret get shop-web TOKEN", api.ExitOK, "from-the-shell")
	h.expect("up -d", api.ExitOK, "web unchanged")
}

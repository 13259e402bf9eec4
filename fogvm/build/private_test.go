package build

import (
	"archive/tar"
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"
)

func TestCredentialsStayOutOfTheLayer(t *testing.T) {
	key, certificate := "-----BEGIN EC PRIVATE KEY-----\ntulip\n", strings.Repeat("-----BEGIN CERTIFICATE-----\nx\n", 100)
	file := func(name, text string) changed { return changed{tar.Header{Name: "./" + name, Mode: 0o600}, text} }
	private := &PrivateFiles{Include: []string{"/srv/tests/"}, MaxBytes: 1 << 20}
	var layer bytes.Buffer
	var public, secret []string
	c := Changes{Private: private, OnFile: func(name string, _ int64, _ bool) { public = append(public, name) }}
	_, err := c.writeLayerTar(&layer, changesOf(t,
		file("app/.env", "A=tulip"), file("app/.env.example", "A="), file("app/empty.key", ""), file("etc/any-name", key),
		changed{header: tar.Header{Name: "./etc/link", Typeflag: tar.TypeLink, Linkname: "./etc/any-name"}},
		file("etc/both.pem", certificate+key), file("etc/cacert.pem", certificate), file("etc/raw.key", "tulip"),
		file("srv/tests/a.key", "fixture"), file("srv/tests2/a.key", "tulip"),
	))
	must(t, err)
	for _, f := range private.Files {
		secret = append(secret, f.Header.Name)
	}
	if want := []string{"app/.env", "etc/any-name", "etc/link", "etc/both.pem", "etc/raw.key", "srv/tests2/a.key"}; !slices.Equal(secret, want) {
		t.Errorf("private: %q, want %q", secret, want)
	}
	if want := []string{"/app/.env.example", "/app/empty.key", "/etc/cacert.pem", "/srv/tests/a.key"}; !slices.Equal(public, want) {
		t.Errorf("in the layer: %q, want %q", public, want)
	}
	if strings.Contains(layer.String(), "tulip") || !strings.Contains(layer.String(), certificate) {
		t.Error("the layer has a credential, or lacks the certificates")
	}
	_, err = Changes{Private: &PrivateFiles{MaxBytes: 8 << 10}}.Summarize(changesOf(t, file("big.p12", strings.Repeat("x", 9<<10))))
	if !errors.Is(err, ErrPrivateTooLarge) || !strings.Contains(err.Error(), "/big.p12") {
		t.Errorf("a file over the limit: %v", err)
	}
}

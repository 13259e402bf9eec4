package packer

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/store/formfile"
)

func hintsOf(err error) string {
	if e, ok := errors.AsType[*usererr.Error](err); ok {
		return advice.Join(e.Hints, "\n").String()
	}
	return ""
}

func TestTagChoosesAnImageOfALayout(t *testing.T) {
	t.Parallel()
	p, dir := newPacker(t, nil), t.TempDir()
	path := imagetest.Must(layout.Write(filepath.Join(dir, "oci"), empty.Index))
	for _, tag := range []string{"one", "two"} {
		img := imagetest.Must(imagetest.Image(v1.Config{Cmd: []string{"/" + tag}}, imagetest.Must(imagetest.Layer(imagetest.Program(tag, "")))))
		must(t, path.AppendImage(img, layout.WithAnnotations(map[string]string{"org.opencontainers.image.ref.name": tag})))
	}
	if _, err := p.Build(t.Context(), Request{Source: string(path)}); !hasExitCode(err, api.ExitUsage) || !strings.Contains(hintsOf(err), string(path)+":one") {
		t.Errorf("without a tag: %v, with the hints %q", err, hintsOf(err))
	}
	ctx, talk := recordText(t)
	if _, err := p.Build(ctx, Request{Source: string(path) + ":two"}); err != nil || !strings.Contains(talk(), "using image image:two@") {
		t.Errorf("with a tag: %v\n%s", err, talk())
	}
	must(t, os.WriteFile(filepath.Join(dir, "Formfile"), []byte("NAME a\nFROM ./oci:one"), 0o600))
	in := imagetest.Must(readContext(Request{Source: dir}))
	if base, err := p.resolveFrom(ctx, &in); err != nil || base != formfile.DefaultFrom || !strings.Contains(talk(), "using image image:one@") {
		t.Errorf("in FROM: %v\n%s", err, talk())
	}
}

func TestRefusalOfPlainHTTPNamesASettingThatWorks(t *testing.T) {
	t.Parallel()
	err := explainPull(&image.InsecureError{Host: "10.0.0.1:5000"}, "10.0.0.1:5000/web:1", image.PullAlways)
	_, value, _ := strings.Cut(hintsOf(err), InsecureVariable+"=")
	if im, err := (&Packer{Insecure: strings.Trim(value, "'")}).newImporter(); err != nil || len(im.Insecure) != 1 || im.Insecure[0] != "10.0.0.1:5000" {
		t.Errorf("the value %q gives %+v, %v", value, im, err)
	}
	if _, err := (&Packer{Insecure: "a,me:secret@b"}).newImporter(); !hasExitCode(err, api.ExitUsage) || strings.Contains(err.Error(), "secret") {
		t.Errorf("an entry with a login: %v", err)
	}
}

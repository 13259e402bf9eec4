package dockerfile

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"

	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/store/rootnode"
)

// compile knows one image, "node:22".
func compile(t *testing.T, text string, o Options) (*Compiled, error) {
	o.Arch, o.Pull = "amd64", func(_ context.Context, ref string) (*image.Image, error) {
		if ref != "node:22" {
			return nil, image.ErrNotFound
		}
		img := &image.Image{Name: "node:22@sha256:00", Layers: []rootnode.Entry{{SHA256: make([]byte, 32)}}}
		img.Config.Env, img.Config.User, img.Config.OnBuild = []string{"PATH=/node"}, "node", []string{"RUN trigger"}
		return img, nil
	}
	return Compile(t.Context(), "Dockerfile", []byte(text), o)
}

const twoStages = `ARG VERSION=20
FROM --platform=$BUILDPLATFORM node:$VERSION AS app
ARG TARGETARCH
ENV PATH="/app/bin:$PATH" X='single $quotes'
RUN <<EOF
make
EOF
CMD ["serve"]
FROM unreachable
`

var appStage = Options{Target: "app", Args: map[string]string{"VERSION": "22"}}

func TestStageInheritsItsImageAndUnusedStagesAreNotPulled(t *testing.T) {
	c, err := compile(t, twoStages, appStage)
	if err != nil {
		t.Fatal(err)
	}
	if want := []string{"PATH=/app/bin:/node", "X=single $quotes"}; !slices.Equal(c.Config.Env, want) || c.Config.User != "node" || c.Base != "node:22@sha256:00" {
		t.Errorf("compiled to %+v", c)
	}
	steps := c.Plan.Steps()
	if len(steps) != 2 || !strings.Contains(steps[0].Text, "RUN trigger") || steps[1].Line != 5 || !slices.Contains(steps[1].Run.Env, "TARGETARCH=amd64") {
		t.Errorf("the plan has %d steps, want the trigger and the step of line 5: %+v", len(steps), c.Plan)
	}
}

func TestFileSavedOnWindowsMeansTheSame(t *testing.T) {
	want, err := compile(t, twoStages, appStage)
	if err != nil {
		t.Fatal(err)
	}
	crlf := strings.ReplaceAll(twoStages, "\n", "\r\n")
	wide, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(crlf)
	if err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{"CRLF": crlf, "BOM": "\ufeff" + crlf, "UTF-16": wide, "Latin-1 comment": twoStages + "# caf\xe9\n"} {
		if got, err := compile(t, text, appStage); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %+v: %v", name, got, err)
		}
	}
}

var mistakes = map[string]string{
	"":                                      "Dockerfile:1:1: file with no instructions",
	"ARG X":                                 "Dockerfile:1:1: there is no FROM",
	"FROM node:22\nCOPPY a b":               "Dockerfile:2:1: unknown instruction: COPPY (did you mean COPY?)",
	"\nFROM node:99":                        "Dockerfile:2:1: no such image",
	"\nFROM --platform=linux/arm64 node:22": "Dockerfile:2:1: node:22: the image is requested for linux/arm64",
	"FROM node:22\nRUN --security=insecure x":       "Dockerfile:2:1: RUN --security=insecure",
	"FROM node:22\nRUN --device=a.com/gpu x":        "Dockerfile:2:1: RUN --device",
	"FROM node:22\nRUN --mount=type=ssh,required x": "Dockerfile:2:1: RUN --mount=type=ssh",
	"FROM node:22\nRUN []":                          "Dockerfile:",
}

func TestMistakesNameTheirLine(t *testing.T) {
	for text, want := range mistakes {
		if _, err := compile(t, text, Options{}); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%q gives %v, want %q", text, err, want)
		}
	}
}

func TestLimitsAreRefused(t *testing.T) {
	for want, text := range map[string]string{
		"more than 400 steps":         strings.Repeat("RUN x\n", 500),
		"more than 2000 instructions": strings.Repeat("ENV a=b\n", 3000),
		"larger than":                 strings.Repeat("#\n", MaxBytes),
	} {
		if _, err := compile(t, "FROM scratch\n"+text, Options{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestIgnoredFeaturesDrawWarnings(t *testing.T) {
	c, err := compile(t, "# syntax=example.org/frontend\nFROM node:22\nRUN --mount=type=ssh x", Options{Args: map[string]string{"VERSON": "1"}})
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"example.org/frontend", "VERSON", "Dockerfile:3:1: warning: RUN --mount=type=ssh"} {
		if !strings.Contains(strings.Join(c.Warnings, "\n"), want) {
			t.Errorf("no warning names %q: %q", want, c.Warnings)
		}
	}
}

func FuzzCompile(f *testing.F) {
	f.Add("FROM node:22 AS a\nRUN --mount=type=cache,target=/c,uid=1 --mount=target=.,rw x\nFROM scratch\nCOPY --from=a --chown=1:g a b /c/\nADD https://example.org/x.git#a:b /")
	for text := range mistakes {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		c, err := compile(t, text, Options{})
		if err != nil {
			if bad, ok := errors.AsType[*Error](err); !ok || bad.Line < 1 {
				t.Fatalf("the error has no line number: %v", err)
			}
			return
		}
		for _, step := range c.Plan.Steps() {
			if step.Run != nil && len(step.Run.Args) == 0 {
				t.Fatalf("the RUN step of line %d has no command", step.Line)
			}
		}
	})
}

package formfile

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/store/run"
)

func sampleImage() *Inherited {
	return &Inherited{
		Env:     []EnvVar{{Key: "PATH", Value: "/opt/bin"}, {Key: "PORT", Value: "3000"}},
		Workdir: "/srv", Entrypoint: []string{"serve"}, Health: &Health{Kind: "cmd", Command: []string{"check"}},
		Expose: []Port{{Port: 3000, Proto: "tcp"}, {Port: 53, Proto: "udp"}},
		Image:  "node:22", User: "node", StopSignal: "SIGQUIT", StartPeriod: 9, Volumes: []run.Volume{{Path: "/data", Bytes: 5 * GiB}},
	}
}

// parseOnSample reads a file twice, as a build does.
func parseOnSample(t *testing.T, text string) *File {
	t.Helper()
	img, src := sampleImage(), []byte("NAME a\n"+text)
	if _, err := Parse("Formfile", src); err != nil {
		t.Fatalf("parsing without the image failed: %v", err)
	}
	f, err := ParseOn("Formfile", src, img)
	if err != nil {
		t.Fatal(err)
	}
	if !reflect.DeepEqual(img, sampleImage()) {
		t.Errorf("the parser changed the image: %+v", img)
	}
	return f
}

func TestKindOfFrom(t *testing.T) {
	for want, names := range map[FromKind]string{
		FromBase:     "debian:12 bafyreigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi",
		FromName:     "ours:3 debian:13 traefik dockerfile-base",
		FromRegistry: "node:22 debian:12-slim acme/web docker/dockerfile docker.io/library/debian:12 127.0.0.1:5000/a__b:1 ours@sha256:" + strings.Repeat("0", 64),
		FromPath:     "./Dockerfile ./out/image.tar",
		FromScratch:  "scratch",
	} {
		for from := range strings.FieldsSeq(names) {
			if f, err := Parse("Formfile", []byte("NAME a\nFROM "+from)); err != nil || f.From != from || KindOfFrom(from) != want {
				t.Errorf("%s: kind %d, want %d; %v", from, KindOfFrom(from), want, err)
			}
		}
	}
}

func TestFileInheritsTheImage(t *testing.T) {
	f, want := parseOnSample(t, "FROM node:22\nCOPY a b\nRUN make"), sampleImage()
	if got := (&Inherited{want.Env, f.Workdir, f.Entrypoint, f.Expose, f.Health, f.Settings}); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
	if s := f.Steps[1]; s.User != "node" || s.UserPos != f.FromPos || s.Workdir != "/srv" || len(s.Env) != 2 || len(f.Env) != 2 || f.Steps[0].Copy.Dest != "/srv/b" {
		t.Errorf("steps %+v", f.Steps)
	}
}

func TestFileOverridesTheImage(t *testing.T) {
	f := parseOnSample(t, `ENV PATH=/app:$PATH
EXPOSE $PORT public
VOLUME /data 9G /logs
USER root
STOPSIGNAL SIGTERM
HEALTHCHECK NONE
ENTRYPOINT ["work"]
FROM node:22`)
	got := fmt.Sprintf("%s %v %v %q %v %d %v", f.Env[2].Value, f.Expose, f.Volumes, f.User+f.StopSignal, f.Health, f.StartPeriod, f.Entrypoint)
	if want := `/app:/opt/bin [{3000 tcp true false} {53 udp false false}] [/data 9G /logs 5G] "" <nil> 0 [work]`; got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	if f := parseOnSample(t, "FROM node:22\nEXPOSE none\nEXPOSE 80"); len(f.Expose) != 1 {
		t.Errorf("ports %v", f.Expose)
	}
}

func TestImageWithoutCommandGetsNoSystemd(t *testing.T) {
	if f, err := Parse("Formfile", []byte("NAME a\nFROM scratch")); err != nil || f.Init != DefaultInit {
		t.Errorf("%+v, %v", f, err)
	}
}

func TestImplicitCopyOnImages(t *testing.T) {
	for text, want := range map[string]bool{
		"FROM node:22": false, "FROM node:22\nWORKDIR /app": true, "FROM ./Dockerfile\nWORKDIR /app": false, "FROM ./image.tar": false,
	} {
		if got := slices.ContainsFunc(parseOnSample(t, text).Steps, func(s Step) bool { return s.Copy != nil }); got != want {
			t.Errorf("%q: has an implicit COPY of the context: %v, want the opposite", text, got)
		}
	}
}

func TestErrorsThatOnlyTheImageShows(t *testing.T) {
	volumes := "VOLUME"
	for i := range run.MaxVolumes {
		volumes += fmt.Sprint(" /v", i)
	}
	for text, want := range map[string]string{"EXPOSE $PROT": "Formfile:3:8: ", volumes: "Formfile:2:6: together with the image: 17 volumes"} {
		if _, err := ParseOn("Formfile", []byte("NAME a\nFROM node:22\n"+text), sampleImage()); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%s: %v", text, err)
		}
	}
}

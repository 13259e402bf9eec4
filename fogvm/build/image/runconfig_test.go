package image

import (
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

func parseConfig(t *testing.T, config string) *Image {
	img := &Image{Name: "web:1"}
	check(t, json.Unmarshal([]byte(config), &img.Config))
	return img
}

func TestRunConfigCarriesSettingsOver(t *testing.T) {
	for _, c := range []struct{ config, want, note string }{
		{``, `{"vcpu":1,"memory_bytes":536870912,"disk_bytes":5368709120,"workdir":"/","entrypoint":["serve"],"restart":"always","init":"agent","partition":"keep","image":"web:1"}`, ""},
		{`,"Entrypoint":["run"],"WorkingDir":"app/"`, `"workdir":"/app","entrypoint":["run","serve"]`, ""},
		{`,"Entrypoint":[""]`, `"entrypoint":["serve"]`, ""},
		{`,"User":"node:","StopSignal":"3"`, `"user":"node","stop_signal":"SIGQUIT"`, ""},
		{`,"StopSignal":"SIGNO"`, `"keep","image"`, "SIGNO"},
		{`,"Env":["a.b=1","a b=2","a.b=x=y"]`, `"env":[{"scope":"system","key":"a.b","value":"x=y"}]`, `"a b"`},
		{`,"Volumes":{"/run":{},"data":{},"/data/":{}}`, `"volumes":[{"path":"/data","bytes":5368709120}]`, `"/run"`},
		{`,"Labels":{"b":"","a":"1","formation.x":""}`, `"labels":[{"key":"a","value":"1"},{"key":"b","value":""}]`, "reserved"},
		{`,"ExposedPorts":{"53/udp":{},"100":{},"99-100/tcp":{},"1/sctp":{}}`, `[{"port":99,"proto":"tcp"},{"port":100,"proto":"tcp"},{"port":53,"proto":"udp"}]`, "sctp"},
		{`,"Healthcheck":{"Test":["CMD-SHELL","a b"]}`, `"command":["/bin/sh","-c","a b"],"interval_ms":30000,"timeout_ms":30000,"retries":3`, ""},
		{`,"Healthcheck":{"Test":["CMD","a"],"Interval":1000000}`, `"command":["a"],"interval_ms":1000,`, "--interval=1ms"},
		{`,"Healthcheck":{"Test":["CMD","a"],"StartPeriod":1500000000}`, `"start_period_s":2`, ""},
		{`,"Healthcheck":{"Test":["NONE"]}`, `["serve"],"restart"`, ""},
		{`,"Cmd":["bash"],"ExposedPorts":{"80":{}}`, `"workdir":"/","restart"`, "terminal"},
	} {
		cfg, notes, err := parseConfig(t, `{"Cmd":["serve"]`+c.config+`}`).RunConfig()
		if err != nil || !strings.Contains(toJSON(cfg), c.want) || !strings.Contains(fmt.Sprint(notes), c.note) || c.note == "" && len(notes) > 0 {
			t.Errorf("%s: got %s, %q, %v", c.config, toJSON(cfg), notes, err)
		}
	}
}

func TestRunConfigRefusesToRunSomethingElse(t *testing.T) {
	for _, config := range []string{`{"User":"a b"}`, `{"Cmd":["a\u0000"]}`, `{"WorkingDir":"\u0000"}`} {
		if _, _, err := parseConfig(t, config).RunConfig(); !errors.Is(err, ErrInvalid) {
			t.Errorf("%s: got %v", config, err)
		}
	}
}

func TestPromptsAreRecognized(t *testing.T) {
	for command, want := range map[string]bool{
		"/bin/sh": true, "python3.12": true, "docker-entrypoint.sh,node": true, "docker-php-entrypoint,php,-a": true, "/bin/sh,-c,bash": true,
		"docker-entrypoint.sh": false, "docker-entrypoint.sh,node,app.js": false, "php-fpm": false, "/app/node": false, "./node": false,
		"/start.sh,bash": false, "/bin/sh,-c,serve;/bin/bash": false,
	} {
		if isPrompt(strings.Split(command, ",")) != want {
			t.Errorf("%s: want %v", command, want)
		}
	}
}

func TestOverfullConfigStillFitsAPack(t *testing.T) {
	im, s := newImporter(t), must(store.Open(store.Config{Dir: t.TempDir()}))
	defer s.Close()
	im.Store = s
	layer := readImage(t, im, saveLayers(lowerLayer)).Layers[0]
	img := parseConfig(t, `{"Cmd":["serve"],"ExposedPorts":{"1-65535":{}},"Labels":{},"Volumes":{},"Healthcheck":{"Test":["CMD","`+strings.Repeat("x", 4000)+`"]}}`)
	img.Name = strings.Repeat("é\n", 500)
	for i := range 1000 {
		name := fmt.Sprint(longName, i)
		img.Config.Env, img.Config.Labels[name], img.Config.Volumes[name] = append(img.Config.Env, name+"=x"), "x", struct{}{}
	}
	cfg, notes, err := img.RunConfig()
	if err != nil || len(notes) != 4 {
		t.Fatalf("got %q, %v", notes, err)
	}
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	base := must(s.PutBase(t.Context(), rootnode.Base{Name: "base", Kernel: layer, Rootfs: layer}, key))
	_, err = s.PutPack(t.Context(), rootnode.Root{Name: "web", Base: base, Layers: slices.Repeat([]rootnode.Entry{layer}, rootnode.MaxLayers), Run: cfg}, key)
	check(t, err)
}

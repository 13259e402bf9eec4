package packer

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/store/rootnode"
)

func TestCommandFlagGetsAShellOnlyIfItNeedsOne(t *testing.T) {
	t.Parallel()
	for text, want := range map[string][]string{
		`node worker.js`: {"node", "worker.js"}, `nginx -g 'daemon off;'`: {"nginx", "-g", "daemon off;"},
		`["a b", "$c"]`: {"a b", "$c"}, `--port=1 a\ b`: {"--port=1", "a b"}, `sh -c 'echo $A'`: {"sh", "-c", "echo $A"},
		`a && b`: nil, `serve "$PORT"`: nil, `QUEUE=mail work`: nil, "a\nb": nil,
	} {
		if want == nil {
			want = []string{"/bin/sh", "-c", text}
		}
		var o Overrides
		var cfg rootnode.RunConfig
		must(t, o.Add("command", text))
		if _, err := o.apply(&cfg); err != nil || !slices.Equal(cfg.Entrypoint, want) {
			t.Errorf("%s: %q, %v", text, cfg.Entrypoint, err)
		}
		if again, err := RecordedOverrides(cfg); err != nil || again[0].value != text {
			t.Errorf("%s is recorded as %v, %v", text, again, err)
		}
	}
}

func TestCommandFlagIsNotLostInAShellEntrypoint(t *testing.T) {
	t.Parallel()
	var cfg rootnode.RunConfig
	setPackLabel(&cfg, entrypointLabel, `["/bin/sh","-c","serve"]`)
	if _, err := (Overrides{{setting: "command", words: []string{"work"}}}).apply(&cfg); err == nil || !hasExitCode(err, api.ExitUsage) {
		t.Errorf("%q, %v", cfg.Entrypoint, err)
	}
}

func TestBuildSecretsAreReadAsDockerReadsThem(t *testing.T) {
	t.Parallel()
	// Without a source, the ID names the variable or the file. So the ID is a path here.
	token := filepath.Join(t.TempDir(), "token")
	must(t, os.WriteFile(token, []byte("file\n"), 0o600))
	for arg, want := range map[string]string{
		"id=token": "variable", "env=token,id=token": "variable", "type=env,id=token,src=token": "variable",
		"id=token,src=token": "file\n", "type=file,id=token": "file\n",
	} {
		if got, err := readBuildSecrets([]string{strings.ReplaceAll(arg, "token", token)}, map[string]string{token: "variable"}); err != nil || string(got[token]) != want {
			t.Errorf("%s: %q, %v", arg, got, err)
		}
	}
}

func TestOverridesTakeSizesAsTheyArePrinted(t *testing.T) {
	var o Overrides
	for flag, value := range map[string]string{"memory": "1.2 GiB", "disk": "1 TiB", "volume": "/data:10 GiB"} {
		if err := o.Add(flag, value); err != nil {
			t.Errorf("--%s %s: %v", flag, value, err)
		}
	}
	if got := o.String(); got != "--disk 1024G --memory 1229M --volume /data:10G" {
		t.Errorf("the flags are %s", got)
	}
}

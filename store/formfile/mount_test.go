package formfile

import (
	"slices"
	"testing"
)

func TestMountsHaveTheDefaultsOfADockerfile(t *testing.T) {
	for text, want := range map[string]Mount{
		"target=.":                              {Type: MountBind, Target: "/app", Source: ".", ReadOnly: true},
		`"src=/a b/,dst=in,rw"`:                 {Type: MountBind, Target: "/app/in", Source: "a b"},
		"target=$CACHE,type=cache":              {Type: MountCache, Target: "/c", ID: "/c", Mode: 0o755},
		"type=cache,dst=/c,id=x,ro,uid=1,gid=2": {Type: MountCache, Target: "/c", ID: "x", ReadOnly: true, UID: 1, GID: 2, Mode: 0o755},
		"type=secret,id=npm,required":           {Type: MountSecret, Target: "/run/secrets/npm", ID: "npm", Required: true, Mode: 0o400},
		"type=secret,id=npm,env=TOKEN":          {Type: MountSecret, ID: "npm", Env: "TOKEN", Mode: 0o400},
		"type=secret,target=/a/key,mode=0440":   {Type: MountSecret, Target: "/a/key", ID: "key", Mode: 0o440},
		"type=tmpfs,target=/work/":              {Type: MountTmpfs, Target: "/work"},
	} {
		f, err := Parse("Formfile", []byte("NAME a\nWORKDIR /app\nENV CACHE=/c\nRUN --mount="+text+` ["make"]`))
		if err != nil {
			t.Fatal(err)
		}
		want.Pos = Pos{4, 5}
		if step := f.Steps[len(f.Steps)-1]; !slices.Equal(step.Mounts, []Mount{want}) || !slices.Equal(step.Run, []string{"make"}) {
			t.Errorf("%s: runs %q with %+v, want %+v", text, step.Run, step.Mounts, want)
		}
	}
}

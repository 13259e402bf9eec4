package packer

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/fogvm/build/dockerfile"
	"github.com/formthefog/formation/internal/gitcmd"
	"github.com/formthefog/formation/store/formfile"
)

// newFolderWithCredentials returns a folder in which only .env, conf/prod.env and conf/both.pem are credentials that
// git does not track.
func newFolderWithCredentials(t *testing.T) string {
	const key, certificate = "-----BEGIN PRIVATE KEY-----\n", "-----BEGIN CERTIFICATE-----\n"
	dir := t.TempDir()
	for name, text := range map[string]string{
		"app.py": "x", ".env": "A=1", "conf/prod.env": "A=1", "conf/both.pem": certificate + strings.Repeat("x", 4000) + key,
		"conf/ca.pem": certificate, ".env.example": "A=", "empty.env": "", "test.key": key, "node_modules/x/id_rsa": key,
	} {
		name = filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, []byte(text), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	for _, args := range []string{"init --template=", "add app.py test.key"} {
		if _, err := gitcmd.Run(t.Context(), dir, "", strings.Fields(args)...); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestWhichCredentialsACopyWouldPack(t *testing.T) {
	t.Parallel()
	const all, conf = ".env conf/both.pem conf/prod.env", "conf/both.pem conf/prod.env"
	dir := newFolderWithCredentials(t)
	known := build.KnownFiles{IsSource: func(name string) bool { return name == "test.key" }}
	for steps, want := range map[string]string{
		"COPY . /app": all, "COPY conf /app": conf, "COPY .env* /app/": ".env", "COPY app.py /app/": "", "COPY . /app\nCOPY ./.env /app/": conf,
	} {
		file, err := formfile.Parse("Formfile", []byte("NAME a\n"+steps+"\n"))
		if err != nil {
			t.Fatal(err)
		}
		got, err := build.FindCredentials(build.Options{Context: dir, File: file}, known)
		if err != nil || !slices.Equal(got.Files, strings.Fields(want)) {
			t.Errorf("the Formfile %q: got %q, %v", steps, got.Files, err)
		}
	}
	const stage = "WORKDIR /src\nCOPY . .\nFROM scratch\n"
	for steps, want := range map[string]string{
		"COPY . /app": all, "COPY conf /app": conf, "COPY .env* /app/": ".env", "COPY app.py /app/": "", "COPY . /app\nCOPY ./.env /app/": conf,
		"COPY --exclude=conf . /app": ".env", "COPY --parents conf/*.env /app/": "conf/prod.env", "RUN --mount=target=/m true": "",
		stage + "COPY --from=0 /src/app.py /": "", stage + "COPY --from=0 /src /app": all, stage + "COPY --from=0 /src/c* /app/": conf,
		stage + "COPY --from=0 /src /a\nFROM scratch\nCOPY --from=1 /a/conf /b": conf,
	} {
		compiled, err := dockerfile.Compile(t.Context(), "Dockerfile", []byte("FROM scratch\n"+steps), dockerfile.Options{Arch: DefaultArch})
		if err != nil {
			t.Fatal(err)
		}
		got, err := build.FindImageCredentials(t.Context(), build.ImageOptions{Context: dir, Plan: compiled.Plan, Dockerfile: "Dockerfile"}, known)
		if err != nil || !slices.Equal(got.Files, strings.Fields(want)) {
			t.Errorf("the Dockerfile %q: got %q, %v", steps, got.Files, err)
		}
	}
}

func TestABuildRefusesCredentialsThatGitDoesNotTrack(t *testing.T) {
	t.Parallel()
	_, err := (&Packer{}).BuildDockerfile(context.Background(), DockerBuild{Dir: newFolderWithCredentials(t), Inline: []byte("FROM scratch\nCOPY . /app\n")})
	e, ok := errors.AsType[*usererr.Error](err)
	if !ok || e.Code != api.ExitUsage || !strings.Contains(e.Text, `: ".env", "conf/both.pem", "conf/prod.env"; nothing was changed`) || !strings.Contains(e.Hints[0].String(), ".dockerignore") {
		t.Errorf("got %v", err)
	}
}

func TestAFileThatGivesASecretIsACredential(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	password := filepath.Join(dir, "password.txt")
	if err := os.WriteFile(password, []byte("tulip"), 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := (&Packer{}).WithSecretFiles(password, "-").BuildDockerfile(t.Context(), DockerBuild{Dir: dir, Inline: []byte("FROM scratch\nCOPY . /app\n")})
	if err == nil || !strings.Contains(err.Error(), `"password.txt"; nothing was changed`) {
		t.Errorf("got %v", err)
	}
}

func TestAFileWithTheValueOfASecretIsACredential(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for name, text := range map[string]string{"token.txt": "tulip-field\n", "other.txt": "daisy-field\n", "notes.txt": "tulip-field, or so"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	_, err := (&Packer{secretValues: [][]byte{[]byte("tulip-field\r\n")}}).BuildDockerfile(t.Context(), DockerBuild{Dir: dir, Inline: []byte("FROM scratch\nCOPY . /app\n")})
	if err == nil || !strings.Contains(err.Error(), `track: "token.txt"; nothing was changed`) {
		t.Errorf("got %v", err)
	}
}

package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/store"
)

// benchFormSize measures the stripped form binary that make builds.
func benchFormSize(_ context.Context, e *env) (map[string]float64, error) {
	info, err := os.Stat(filepath.Join(e.Bin, "form"))
	if err != nil {
		return nil, err
	}
	return map[string]float64{"form-size": float64(info.Size()) / 1e6}, nil
}

// makeDebianImage builds a container image from the base's files and a web server.
func makeDebianImage(ctx context.Context, e *env) (v1.Image, error) {
	vm, err := benchVM(ctx, e)
	if err != nil {
		return nil, err
	}
	return imagetest.Debian(vm.Lowers[len(vm.Lowers)-1])
}

// benchImageConversion times the whole import of a gzipped Debian layer into an empty store.
func benchImageConversion(ctx context.Context, e *env) (map[string]float64, error) {
	file := filepath.Join(e.Dir, "debian.tar")
	rawBytes, err := saveDebianLayer(ctx, e, file)
	if err != nil {
		return nil, err
	}
	var rates []float64
	for round := range 3 {
		dir := filepath.Join(e.Dir, fmt.Sprint(round))
		s, err := store.Open(store.Config{Dir: filepath.Join(dir, "store")})
		if err != nil {
			return nil, err
		}
		im := image.Importer{Store: s, CacheDir: filepath.Join(dir, "cache")}
		begin := time.Now()
		img, err := im.Load(ctx, file)
		took := time.Since(begin).Seconds()
		if err := errors.Join(err, s.Close()); err != nil {
			return nil, err
		}
		e.logf("image: %d MB became a layer of %d MB in %.1f s", rawBytes/1e6, img.Layers[0].Size/1e6, took)
		rates = append(rates, float64(rawBytes)/1e6/took)
	}
	return map[string]float64{"image-convert-rate": median(rates)}, nil
}

func saveDebianLayer(ctx context.Context, e *env, file string) (rawBytes int64, err error) {
	img, err := makeDebianImage(ctx, e)
	if err != nil {
		return 0, err
	}
	layers, err := img.Layers()
	if err != nil {
		return 0, err
	}
	gzipped, err := imagetest.Gzip(layers[0])
	if err != nil {
		return 0, err
	}
	if img, err = imagetest.Image(v1.Config{}, gzipped); err != nil {
		return 0, err
	}
	if err := imagetest.Save(file, "debian:bench", img); err != nil {
		return 0, err
	}
	return layers[0].Size()
}

// benchImageSharing ships two apps on one image. It compares all bytes that the node receives
// for the second app with that app's own file, which cannot be compressed.
func benchImageSharing(ctx context.Context, e *env) (map[string]float64, error) {
	debian, err := makeDebianImage(ctx, e)
	if err != nil {
		return nil, err
	}
	node, err := startFormd(ctx, e, filepath.Join(e.Dir, "node"), "--vm-driver", "fake", "--accept", "any", "--cpus", "8", "--disk", "40G")
	if err != nil {
		return nil, err
	}
	e.atEnd(node.terminate)
	o, err := newOwner(ctx, e, node)
	if err != nil {
		return nil, err
	}
	registry := imagetest.NewRegistry()
	defer registry.Close()
	own := make([]byte, 4<<20)
	var total [2]float64
	for i := range total {
		rand.Read(own)
		app, err := imagetest.Extend(debian, nil, imagetest.File("www/data", string(own)))
		if err != nil {
			return nil, err
		}
		ref, err := registry.Push(fmt.Sprintf("app%d:1", i), app)
		if err != nil {
			return nil, err
		}
		if _, err := o.runForm(ctx, "ship", ref, "--replicas", "1", "--wait"); err != nil {
			return nil, err
		}
		if total[i], err = node.traffic(ctx, "received"); err != nil {
			return nil, err
		}
	}
	e.logf("image: %.0f bytes received for the first app, %.0f for the second, which adds %d", total[0], total[1]-total[0], len(own))
	return map[string]float64{"image-moved-ratio": (total[1] - total[0]) / float64(len(own))}, nil
}

// benchImageShip ships the same server alternately as an image from a registry and as a built pack
// by CID. Both use the same Debian, and every VM boots without a template.
func benchImageShip(ctx context.Context, e *env) (map[string]float64, error) {
	debian, err := makeDebianImage(ctx, e)
	if err != nil {
		return nil, err
	}
	registry := imagetest.NewRegistry()
	defer registry.Close()
	ref, err := registry.Push("web:1", debian)
	if err != nil {
		return nil, err
	}
	_, o, err := startOwnedHost(ctx, e, "node", "--vm-templates", "off")
	if err != nil {
		return nil, err
	}
	pack, err := o.buildServerPack(ctx)
	if err != nil {
		return nil, err
	}
	e.atEnd(func() error { // form proxy starts the mesh agent
		_, err := o.runForm(context.WithoutCancel(ctx), "net", "agent", "stop")
		return err
	})
	var ratios []float64
	for round := range 6 {
		var took [2]float64
		for i, source := range []string{ref, pack} {
			if took[i], err = o.timeShipToAnswer(ctx, source, fmt.Sprintf("web%d-%d", round, i)); err != nil {
				return nil, err
			}
		}
		if round > 0 { // the first round converts and transfers
			e.logf("image: first answer after %.2f s, of the Formfile pack after %.2f s", took[0], took[1])
			ratios = append(ratios, took[0]/took[1])
		}
	}
	return map[string]float64{"image-ship-ratio": median(ratios)}, nil
}

// buildServerPack builds the Formfile that corresponds to imagetest.Debian.
func (o *owner) buildServerPack(ctx context.Context) (string, error) {
	dir := filepath.Join(o.e.Dir, "server")
	formfile := fmt.Appendf(nil, `NAME web
COPY httpd /httpd
COPY index.html /www/index.html
EXPOSE %d
ENTRYPOINT ["/httpd", "-f", "-p", "%[1]d", "-h", "/www"]
`, imagetest.Port)
	busybox, err := os.ReadFile("/bin/busybox")
	err = errors.Join(err, os.Mkdir(dir, 0o700),
		os.WriteFile(filepath.Join(dir, "httpd"), busybox, 0o755),
		os.WriteFile(filepath.Join(dir, "index.html"), []byte("debian\n"), 0o644),
		os.WriteFile(filepath.Join(dir, "Formfile"), formfile, 0o644))
	if err != nil {
		return "", err
	}
	return o.lastLine(ctx, "pack", "build", dir)
}

// timeShipToAnswer returns the seconds until a new instance serves its page, and deletes it.
func (o *owner) timeShipToAnswer(ctx context.Context, source, name string) (float64, error) {
	begin := time.Now()
	id, err := o.lastLine(ctx, "ship", source, "--name", name, "--replicas", "1", "--wait")
	if err != nil {
		return 0, err
	}
	page, err := o.formWithInput(ctx, strings.NewReader("GET / HTTP/1.0\r\n\r\n"), "proxy", name, fmt.Sprint(imagetest.Port))
	took := time.Since(begin).Seconds()
	if err != nil || !strings.HasSuffix(string(page), "debian\n") {
		return 0, errors.Join(err, fmt.Errorf("%s answers %q", name, page))
	}
	if _, err := o.runForm(ctx, "rm", name, "--yes"); err != nil {
		return 0, err
	}
	return took, pollUntil(ctx, "the end of "+name, func() (bool, error) {
		left, err := filepath.Glob(filepath.Join(o.e.Dir, "node", "vms", id+"-0", "state.json"))
		return len(left) == 0, err
	})
}

#!/usr/bin/env bash
# Builds dist/formation_VERSION_ARCH.deb with the programs, units, docs, manual pages and shell
# completions.
. "$(dirname "$0")/../env.sh"
nfpm_version=v2.45.2
nfpm=$CACHE/bin/nfpm-$nfpm_version
if [ ! -x "$nfpm" ]; then
	say "deb: building nfpm (once)"
	GOFLAGS= GOBIN=$CACHE/bin go install "github.com/goreleaser/nfpm/v2/cmd/nfpm@$nfpm_version"
	mv "$CACHE/bin/nfpm" "$nfpm"
fi
make -s build

# The version is the tag. Between tags it is the commit's time, so that a later build is an upgrade.
describe=$(git -c safe.directory='*' describe --tags --exact-match 2>/dev/null || true)
VERSION=${describe#v}
[ -n "$VERSION" ] || VERSION=0.0.0~git$(TZ=UTC git -c safe.directory='*' log -1 --date=format-local:%Y%m%d%H%M%S --format=%cd.%h)
ARCH=$(go env GOARCH)
case $ARCH in
amd64) QEMU=qemu-system-x86 ;;
arm64) QEMU=qemu-system-arm ;;
*) die "no package for $ARCH" ;;
esac
export VERSION ARCH QEMU

root=$ROOT/dist/root
rm -rf "$ROOT/dist"
install -Dm 755 -t "$root/usr/bin" bin/form bin/formd bin/form-guest bin/form-guest-confidential
install -Dm 755 -t "$root/usr/lib/formation" scripts/package/apparmor.sh scripts/validate_network_config.sh
install -Dm 644 -t "$root/usr/lib/formation" scripts/validate_network_config_fix.sh
install -Dm 644 -t "$root/usr/lib/systemd/system" scripts/package/*.service
doc=$root/usr/share/doc/formation
# Keep the layout of the repository, so that links between the pages work.
find ./*.md docs scripts/monitoring -type f ! -name '*.go' ! -path 'docs/examples/*' -exec install -Dm 644 {} "$doc/{}" \;
install -Dm 644 LICENSE "$doc/copyright"
# The README and /etc/formd/formd.toml refer to these two by their shorter paths.
install -Dm 644 -t "$doc" docs/formd.toml
cp -r docs/examples "$doc/"
rm -f "$doc"/examples/*/Formfile.lock
ln -s ../examples "$doc/docs/examples"
man=$root/usr/share/man/man1
mkdir -p "$man" "$root"/usr/share/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
for program in form formd; do
	bin/$program man "$man"
	bin/$program completion bash >"$root/usr/share/bash-completion/completions/$program"
	bin/$program completion zsh >"$root/usr/share/zsh/vendor-completions/_$program"
	bin/$program completion fish >"$root/usr/share/fish/vendor_completions.d/$program.fish"
done
gzip -9n "$man"/*.1
"$nfpm" package --config scripts/package/nfpm.yaml --packager deb --target dist/ >&2
# dist/ is the build context of the container images, so leave only the package in it.
rm -rf "$root"
ls dist/*.deb

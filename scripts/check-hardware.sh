#!/usr/bin/env bash
# Runs the end-to-end tests of confidential instances on this host's SEV-SNP processor, and writes a
# report. The report has the host's versions and the tests' output, with the processor's ID. It has no
# key of yours: the tests make their own swarm, on loopback. The nodes download the processor's
# certificates from AMD. The script sends nothing.
#
#   scripts/check-hardware.sh [REPORT]
#
# FORMATION_TEE=simulated tries the script on any host. FORMATION_MIN_FIRMWARE=Genoa=BOOT.TEE.SNP.MICROCODE
# accepts older firmware.
. "$(dirname "$0")/env.sh"
report=${1:-hardware-report.txt}
export FORMATION_TEE=${FORMATION_TEE:-sev-snp}
scripts/setup.sh test
make -s build
scripts/confidential-base.sh >/dev/null

check() {
	echo "commit: $(git describe --always --dirty)"
	echo "tee: $FORMATION_TEE"
	echo "kernel: $(uname -r)"
	grep -m 5 -E '^(cpu family|model|model name|stepping|microcode)\s*:' /proc/cpuinfo
	qemu-system-x86_64 --version | sed -n 1p
	echo "kvm_amd sev_snp: $(cat /sys/module/kvm_amd/parameters/sev_snp 2>/dev/null || echo absent)"
	dmesg 2>/dev/null | grep -E 'SEV|RMP' || echo "the kernel's log says nothing about SEV"
	cat "$CACHE/confidential/base.json"
	FORMATION_ALL=1 FORMATION_BIN=$ROOT/bin FORMATION_BASE=$BASE_CAR FORMATION_CONFIDENTIAL_BASE=$CACHE/confidential-base.car \
		go test -tags e2e,grpcnotrace -run "${FORMATION_TESTS:-^TestE2EConfidential}" -count 1 -parallel 1 -timeout 1h -v ./cmd/internal/rig/e2e
}
check 2>&1 | tee "$report" || die "the check has failed" "please attach $report to an issue"
say "the check has passed; please attach $report to an issue"

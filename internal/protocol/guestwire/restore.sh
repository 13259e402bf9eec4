# Unpacks a tar stream of volumes. The data is not used until accept.sh has run.
cd /run/formation/volumes || exit 1
rm -rf .restore && mkdir -m 700 .restore || exit 1
trap 'rm -rf .restore; exit 1' HUP INT TERM PIPE
tar --acls --xattrs --xattrs-include='*' --numeric-owner -p -C .restore -xf - && sync -f . && exit
rm -rf .restore
exit 1

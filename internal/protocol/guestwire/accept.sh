# Marks the data from restore.sh to replace the volumes at the VM's next start.
cd /run/formation/volumes && rm -rf .restored && mv .restore .restored && sync -f .

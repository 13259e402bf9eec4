# Reports whether an earlier run has uploaded the file $file.
fact staged yes_if test -e "$stage/$file"

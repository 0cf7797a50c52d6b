#!/usr/bin/env bash
# Spin 6.5.2 (Debian 12): the verdict of the verifier depends on the name of a `hidden` variable.
#
# Spin translates a hidden variable into a C global of the same name. Local variables of the generated function
# do_transit(), such as `tt`, shadow it. Neither spin nor gcc warns, the simulator is right, and the verifier both
# reports an assertion that holds and misses one that fails. Needs gcc.
cd "$(dirname "$0")"
packages=(spin=6.5.2+dfsg-1)
. ./hosts.sh
cd "$folder"
spin -V

check() { # check NAME OPERATOR: print the number of errors in simulation and in verification
  printf 'hidden byte %s = 5;\ninit { assert(%s %s 5) }\n' "$1" "$1" "$2" >model.pml
  spin -a model.pml && gcc -Werror -o pan pan.c
  echo "$(spin model.pml | grep -c 'assertion violated') and $(./pan | sed -n 's/.*errors: //p')"
}
expect 'errors for x == 5' "$(check x ==)" '0 and 0'
expect 'errors for x != 5' "$(check x !=)" '1 and 1'
expect 'errors for tt == 5' "$(check tt ==)" '0 and 1'
expect 'errors for tt != 5' "$(check tt !=)" '1 and 0'

# shellcheck shell=bash
# Services from several files, and their variables.
printf '%s\n' DOTENV=outer EMPTY= >.env
printf '%s\n' DOTENV=inner OWN=own >included/.env
echo base >base/origin
echo included >included/origin
compose up -d --wait

probes app <<'END'
precedence      echo $BASE $CHILD $OVERRIDDEN ${DOTENV-unset}
interpolation   echo $INTERPOLATED
env-file        echo "[$PLAIN] [$SINGLE] [$DOUBLE]"
lists           stat -f -c %T /base /child
reset           pwd
extended-path   cat /origin
END

probes included <<'END'
included-path   cat /origin
included-env    echo $INTERPOLATED
END

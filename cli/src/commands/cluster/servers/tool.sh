# Installs the distribution's package $1, without those that it recommends.
export DEBIAN_FRONTEND=noninteractive
patiently apt-get -qq update || true
patiently apt-get -qqy --no-install-recommends --no-remove install "$1"

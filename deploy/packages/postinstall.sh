#!/bin/sh
# A new node is not started, because it must be configured first. A running node is drained and
# restarted. The script fails unless the node becomes ready again, so that a rollout stops at the
# first bad node.
set -e
config=/etc/starling/starling.yaml

case $1 in abort-*) exit 0 ;; esac

# The package does not own these paths, so they are kept when it is removed.
for dir in /var/lib/starling /var/log/starling; do
  [ -d $dir ] || install -d -m 0700 -o starling -g starling $dir
done

[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload
# A node in a crash loop is neither active nor inactive, and must not be mistaken for a new node.
if [ "$(systemctl show --value -p ActiveState starling.service)" = inactive ]; then
  echo "To start this node, edit $config and run: systemctl enable --now starling"
  exit 0
fi
if [ -x /usr/sbin/policy-rc.d ] && ! /usr/sbin/policy-rc.d starling restart; then
  echo "policy-rc.d forbids a restart: the node runs the old release until you restart it."
  exit 0
fi

# Check the configuration as the node's user, without the installing user's STARLING_ variables.
starling() { runuser -u starling -- env -i /usr/bin/starling "$@" --config $config; }
if ! starling config check >/dev/null; then
  echo "This release rejects $config, so the old release keeps running." >&2
  echo "It cannot start again until you correct that file or reinstall the old package." >&2
  exit 1
fi
echo "Draining and restarting the node."
systemctl restart starling.service
starling probe --wait 2m

# DRBD runs this when a primary has no peer. Exit code 7 lets it write alone.
# The daemon writes to the question's file once the cluster has agreed, and removes it once it is obsolete.
question=${0%/*}/questions/$$
: >"$question" || exit 1
while [ -e "$question" ]; do
    if [ -s "$question" ]; then
        rm "$question"
        exit 7
    fi
    sleep 0.1
done
exit 1

package ship

var CopiesOf = copiesOf
